//! The recoverer, which runs the application's recovery hook for dead sessions.
//!
//! A recovery reads a log and writes out its contents. It can take minutes and can block, so each one gets its own
//! thread. The number of threads is bounded by the number of jobs in [`Recoveries`]. To stop a hook, the client drops
//! its future at the next await. A blocking hook keeps running, but the store rejects its writes, because their
//! recovery token is too old.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use lock_protocol::{DeadSession, RecoveryGroup, RecoveryToken, SessionId};
use tokio::sync::oneshot;

use crate::core::recovery::{Recoveries, RecoveryEffect};
use crate::core::session::nanoseconds;
use crate::error::RecoveryError;
use crate::shell::shared::Shared;
use crate::shell::sync::Mutex;

/// The default time limit for one recovery.
pub(crate) const RECOVERY_LIMIT: Duration = Duration::from_secs(600);

type Hook = Arc<dyn Fn(DeadSession) -> BoxFuture<'static, Result<(), RecoveryError>> + Send + Sync>;

/// The application's recovery hook and its group.
#[derive(Clone)]
pub(crate) struct RecoveryHook {
    pub(crate) group: RecoveryGroup,
    pub(crate) hook: Hook,
}

impl std::fmt::Debug for RecoveryHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecoveryHook").field("group", &self.group).finish_non_exhaustive()
    }
}

/// A session's recoveries and their running hooks.
#[derive(Debug)]
pub(crate) struct Recoverer {
    pub(crate) core: Mutex<Recoveries>,
    hook: Option<RecoveryHook>,
    /// Dropping a sender stops its hook.
    running: Mutex<BTreeMap<(SessionId, RecoveryToken), oneshot::Sender<()>>>,
}

impl Recoverer {
    pub(crate) fn new(hook: Option<RecoveryHook>, limit: Duration) -> Self {
        let core = Mutex::new(Recoveries::new(nanoseconds(limit)));
        Recoverer { core, hook, running: Mutex::new(BTreeMap::new()) }
    }

    /// Whether the session belongs to a recovery group.
    pub(crate) fn has_group(&self) -> bool {
        self.hook.is_some()
    }

    /// Whether the session must report, when it ends, that its locks were flushed.
    pub(crate) fn is_required(&self) -> bool {
        self.hook.as_ref().is_some_and(|hook| hook.group.required)
    }

    /// Starts and stops hooks as the core decides.
    pub(crate) fn carry_out(self: &Arc<Self>, shared: &Arc<Shared>) {
        // The mutex stays locked, so that effects from different threads happen in the core's order.
        let mut core = self.core.lock();
        for effect in core.take_effects() {
            match effect {
                RecoveryEffect::Start(dead) => self.start(&mut core, dead, shared),
                RecoveryEffect::Stop(dead, token) => drop(self.running.lock().remove(&(dead, token))),
            }
        }
    }

    /// Stops all hooks and starts no more, because the session is over.
    pub(crate) fn end(&self) {
        let mut core = self.core.lock();
        core.on_session_ended();
        drop(core.take_effects());
        self.running.lock().clear();
    }

    fn start(self: &Arc<Self>, core: &mut Recoveries, dead: DeadSession, shared: &Arc<Shared>) {
        let session = dead.session;
        let token = dead.token;
        let (stop, stopped) = oneshot::channel();
        let Some(hook) = self.hook.clone() else { return core.on_hook_ended(session, token, false) };
        self.running.lock().insert((session, token), stop);
        tracing::info!(%session, %token, group = %dead.group, "recovering a dead session");
        let this = Arc::downgrade(self);
        let shared = Arc::downgrade(shared);
        let work = move || {
            let ended = run(&hook, dead, stopped);
            if let (Some(this), Some(shared), Some(ended)) = (this.upgrade(), shared.upgrade(), ended) {
                this.on_hook_ended(&mut this.core.lock(), session, token, &ended);
                shared.wake_clerk();
            }
        };
        if let Err(error) = std::thread::Builder::new().name("plumeria-recovery".to_owned()).spawn(work) {
            self.on_hook_ended(core, session, token, &Err(RecoveryError::new(error)));
        }
    }

    fn on_hook_ended(
        &self,
        core: &mut Recoveries,
        session: SessionId,
        token: RecoveryToken,
        ended: &Result<(), RecoveryError>,
    ) {
        match ended {
            Ok(()) => tracing::info!(%session, %token, "recovered a dead session"),
            Err(error) => {
                tracing::error!(
                    %session, %token, %error,
                    "the recovery hook failed; the cluster will ask another client in the recovery group"
                )
            }
        }
        self.running.lock().remove(&(session, token));
        core.on_hook_ended(session, token, ended.is_ok());
    }
}

/// Returns the hook's result, or `None` if the hook was stopped.
fn run(hook: &RecoveryHook, dead: DeadSession, stopped: oneshot::Receiver<()>) -> Option<Result<(), RecoveryError>> {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Some(Err(RecoveryError::new(error))),
    };
    let call = AssertUnwindSafe(async { (hook.hook)(dead).await }).catch_unwind();
    match runtime.block_on(select(std::pin::pin!(call), stopped)) {
        Either::Left((Ok(ended), _)) => Some(ended),
        Either::Left((Err(_), _)) => Some(Err(RecoveryError::new("the hook panicked"))),
        Either::Right(_) => None,
    }
}
