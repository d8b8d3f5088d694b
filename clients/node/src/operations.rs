//! Futures that JavaScript polls.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::future::LocalBoxFuture;
use futures::{FutureExt, TryFutureExt};
use napi::bindgen_prelude::{Function, ToNapiValue};
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};
use napi::{Env, Status, Unknown};
use napi_derive::napi;
use plumeria::binding::{Error, ErrorKind, Mutex};

use crate::errors::{Code, to_js_error};
use crate::table::{Key, Table};

/// Converts the result of a future.
type Conversion = Box<dyn FnOnce(&Env) -> napi::Result<Unknown<'_>>>;

/// Calls a JavaScript function with a key, from any thread. Initially it does not keep the event loop alive.
type Doorbell = ThreadsafeFunction<Key, (), Key, Status, false, true>;

/// The futures that have not finished.
pub(crate) type Pending = Table<LocalBoxFuture<'static, Result<Conversion, Error>>>;

impl Pending {
    pub(crate) fn start<T: ToNapiValue + 'static>(
        &self,
        future: impl Future<Output = Result<T, Error>> + 'static,
    ) -> Key {
        self.add(future.map_ok(|value| -> Conversion { Box::new(|env| value.into_unknown(env)) }).boxed_local())
    }
}

/// The operations of all clients on one thread.
#[napi]
pub struct Operations {
    pub(crate) pending: Pending,
    doorbell: Arc<Mutex<Doorbell>>,
}

struct DoorbellWaker {
    doorbell: Arc<Mutex<Doorbell>>,
    key: Key,
}

impl Wake for DoorbellWaker {
    fn wake(self: Arc<Self>) {
        // The queue is unbounded, because an operation rings only as often as it is polled. The call fails only if the
        // event loop has exited.
        self.doorbell.lock().call(self.key, ThreadsafeFunctionCallMode::NonBlocking);
    }
}

#[napi]
impl Operations {
    /// `wake` is called with the key of each operation that can make progress.
    #[napi(constructor)]
    pub fn new(wake: Function<'_, Key, ()>) -> napi::Result<Self> {
        let doorbell = wake.build_threadsafe_function().weak::<true>().build()?;
        Ok(Operations { pending: Table::new(), doorbell: Arc::new(Mutex::new(doorbell)) })
    }

    /// Returns `[result]`, or null if `wake` will be called later.
    #[napi]
    pub fn poll<'env>(&self, env: &'env Env, key: Key) -> napi::Result<Option<Vec<Unknown<'env>>>, Code> {
        let waker = Waker::from(Arc::new(DoorbellWaker { doorbell: Arc::clone(&self.doorbell), key }));
        let polled = self.pending.with(key, |future| future.poll_unpin(&mut Context::from_waker(&waker)));
        let failed = |message: String| to_js_error(Error::new(ErrorKind::Other, message));
        let Poll::Ready(result) = polled.ok_or_else(|| failed("this wait has already finished".to_owned()))? else {
            return Ok(None);
        };
        self.pending.remove(key);
        let value = result.map_err(to_js_error)?(env).map_err(|error| failed(error.to_string()))?;
        Ok(Some(vec![value]))
    }

    /// Drops the future. A cancelled acquire leaves the queue, and releases the lock if it has just been granted.
    #[napi]
    pub fn cancel(&self, key: Key) {
        self.pending.remove(key);
    }

    /// Sets whether the event loop waits for the next call of `wake`.
    #[napi]
    #[allow(deprecated, reason = "the replacement is a type parameter, which cannot change at run time")]
    pub fn keep_alive(&self, env: &Env, is_needed: bool) -> napi::Result<()> {
        let mut doorbell = self.doorbell.lock();
        if is_needed { doorbell.refer(env) } else { doorbell.unref(env) }
    }
}
