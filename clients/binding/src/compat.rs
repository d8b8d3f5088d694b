//! The interface of version 0.1.2, on top of [`v2`]. Each item has its description there.
#![allow(missing_docs, reason = "each item has its description in v2")]

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use futures::TryFutureExt;
use lock_client::{
    AcquireError, CloseError, ConnectError, LockName, Mode, OnceError, Period, PermitSize, PublishError, QueryError,
    WatchedLock,
};

use crate::v2::{self, ErrorKind, Revocations, Update, Wait};

/// See [`v2::Client`].
pub struct Client(v2::Client);

impl Client {
    pub fn new(settings: Settings) -> Self {
        Client(v2::Client::new(settings.0))
    }

    pub fn connect(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.0.connect().err_into()
    }

    pub fn acquire_cached(&self, request: &Request) -> Option<Held> {
        self.0.acquire_cached(&request.clone().into()).map(Held)
    }

    pub fn acquire(&self, request: Request, wait: Wait) -> impl Future<Output = Result<Vec<Held>, Error>> + use<> {
        self.0.acquire(request.into(), wait).map_ok(|locks| locks.into_iter().map(Held).collect()).err_into()
    }

    pub fn acquire_permit(
        &self,
        name: LockName,
        size: PermitSize,
        max_hold: Option<Duration>,
        wait: Wait,
    ) -> impl Future<Output = Result<Held, Error>> + use<> {
        self.0.acquire_permit(name, size, max_hold, wait).map_ok(Held).err_into()
    }

    pub fn run_once(&self, job: Job) -> impl Future<Output = Result<Turn, Error>> + use<> {
        let Job { name, period, offset, retry, max_hold } = job;
        let turn = v2::every(period, offset)
            .map(|period| v2::Job { name, period, retry, max_hold })
            .map(|job| Box::pin(self.0.run_once_for(job, v2::Purpose::Guard, true)));
        async move {
            Ok(match turn?.await? {
                v2::Turn::Run(held) => Turn::Run(Held(held)),
                v2::Turn::Skip { status, by } => Turn::Skip { status, by },
            })
        }
    }

    pub fn inspect(&self, name: LockName) -> impl Future<Output = Result<WatchedLock, Error>> + use<> {
        self.0.inspect(name).err_into()
    }

    pub fn watch(&self, name: String, is_prefix: bool) -> Result<Watch, Error> {
        Ok(Watch(self.0.watch(name, is_prefix)?))
    }

    pub fn revocations(&self) -> Revocations {
        self.0.revocations()
    }

    pub fn close(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.0.close().err_into()
    }

    pub fn end_session(&self, flush: bool) -> impl Future<Output = Result<(), Error>> + use<> {
        self.0.end_session(flush).err_into()
    }

    pub fn detach_session(&self) {
        self.0.detach_session();
    }
}

/// See [`v2::Held`].
pub struct Held(v2::Held);

impl Held {
    pub fn name(&self) -> &LockName {
        self.0.name()
    }

    pub fn token(&self) -> u64 {
        self.0.token()
    }

    pub fn mode(&self) -> Mode {
        self.0.mode()
    }

    pub fn slot(&self) -> Option<u32> {
        self.0.slot()
    }

    pub fn period(&self) -> Option<Period> {
        self.0.period()
    }

    pub fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    pub fn is_valid(&self) -> bool {
        self.0.is_valid()
    }

    pub fn valid_for(&self) -> Duration {
        self.0.valid_for()
    }

    pub fn loss(&self) -> Error {
        self.0.loss().into()
    }

    pub fn release(&self) -> Result<(), Error> {
        Ok(self.0.release()?)
    }

    pub fn publish(&self, value: String) -> impl Future<Output = Result<(), Error>> + use<> {
        self.0.publish(value).err_into()
    }

    pub fn succeeded(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.0.succeeded().err_into()
    }

    pub fn lost(&self) -> impl Future<Output = ()> + use<> {
        self.0.lost()
    }
}

/// See [`v2::Watch`].
pub struct Watch(v2::Watch);

impl Watch {
    pub fn next(&self) -> impl Future<Output = Result<Update, Error>> + use<> {
        self.0.next().err_into()
    }
}

/// See [`v2::Request`].
#[derive(Clone, Debug)]
pub struct Request {
    pub locks: Vec<(LockName, Mode)>,
    pub cache: bool,
    pub max_hold: Option<Duration>,
}

impl Request {
    pub fn lock(name: &str, is_shared: bool) -> Result<(LockName, Mode), Error> {
        Ok(v2::Request::lock(name, is_shared)?)
    }

    pub fn set(names: &[(String, bool)]) -> Result<Vec<(LockName, Mode)>, Error> {
        Ok(v2::Request::set(names)?)
    }
}

impl From<Request> for v2::Request {
    fn from(Request { locks, cache, max_hold }: Request) -> Self {
        v2::Request { locks, cache: Some(cache), max_hold }
    }
}

/// See [`v2::Job`] and [`v2::every`].
#[derive(Clone, Debug)]
pub struct Job {
    pub name: LockName,
    pub period: Duration,
    pub offset: Duration,
    pub retry: bool,
    pub max_hold: Option<Duration>,
}

/// See [`v2::Turn`].
pub enum Turn {
    Run(Held),
    Skip { status: &'static str, by: Option<(String, String, u32)> },
}

/// See [`v2::Options`].
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub endpoints: Option<String>,
    pub name: String,
    pub lease_s: Option<f64>,
    pub lock_delay_s: Option<f64>,
    pub connect_timeout_s: Option<f64>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub tls_ca: Option<PathBuf>,
    pub tls_cluster: Option<String>,
    pub has_revoke_hook: bool,
}

/// See [`v2::Settings`].
#[derive(Clone, Debug)]
pub struct Settings(v2::Settings);

impl Settings {
    pub fn new(options: &Options) -> Result<Self, Error> {
        let options = options.clone();
        Ok(Settings(v2::Settings::new(&v2::Options {
            endpoints: options.endpoints,
            name: options.name,
            lease_s: options.lease_s,
            lock_delay_s: options.lock_delay_s,
            connect_timeout_s: options.connect_timeout_s,
            tls_cert: options.tls_cert,
            tls_key: options.tls_key,
            tls_ca: options.tls_ca,
            tls_cluster: options.tls_cluster,
            has_revoke_hook: options.has_revoke_hook,
            cache: None,
        })?))
    }
}

/// See [`v2::duration`].
pub fn duration(what: &str, seconds: f64) -> Result<Duration, Error> {
    Ok(v2::duration(what, seconds)?)
}

/// See [`v2::Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

impl Error {
    pub fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Error { kind, message: message.to_string() }
    }

    pub fn invalid(message: impl fmt::Display) -> Self {
        Error::new(ErrorKind::Invalid, message)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

macro_rules! from_errors {
    ($($source:ty),*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Self {
                let error: v2::Error = Into::into(error);
                Error::new(error.kind(), error)
            }
        }
    )*};
}

from_errors!(v2::Error, AcquireError, CloseError, ConnectError, OnceError, PublishError, QueryError);
