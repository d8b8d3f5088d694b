//! The service's session with the cluster. If the session is lost, the service opens another.

use std::time::Duration;

use futures::future::try_join_all;
use lock_client::{
    AcquireError, LockClient, LockGuard, LockName, LockValue, Mode, PublishError, QueryError, SessionId,
};
use tokio::sync::{mpsc, watch};

use crate::Backend;
use crate::sessions::{Grant, Refusal, Wanted};

/// Pause between two searches.
const PAUSE: Duration = Duration::from_millis(500);

/// A lock that the cluster has granted to the service, with its published value.
pub(crate) struct Held {
    guard: LockGuard,
    value: Option<LockValue>,
}

impl Held {
    /// Gives the lock back, so that the next session gets a greater token.
    pub(crate) fn release(self) {
        self.guard.release();
    }
}

impl Grant for Held {
    fn name(&self) -> &LockName {
        self.guard.name()
    }

    fn mode(&self) -> Mode {
        self.guard.mode()
    }

    fn token(&self) -> u64 {
        self.guard.token().0
    }

    fn value(&self) -> Option<&LockValue> {
        self.value.as_ref()
    }

    fn valid_for(&self) -> Duration {
        self.guard.valid_for()
    }
}

/// The current session.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    client: watch::Receiver<Option<LockClient>>,
    /// Takes the ids of lost sessions.
    lost: mpsc::UnboundedSender<SessionId>,
}

impl Cluster {
    /// Connects in the background, and again after each loss.
    pub(crate) fn new(backend: impl Backend) -> Self {
        let (sender, client) = watch::channel(None);
        let (lost, losses) = mpsc::unbounded_channel();
        drop(tokio::spawn(stay_connected(backend, sender, lost.clone(), losses)));
        Cluster { client, lost }
    }

    /// `None` while there is no session.
    pub(crate) fn client(&self) -> Option<LockClient> {
        self.client.borrow().clone()
    }

    /// Leaves the session without releasing its locks, which end with its lease.
    pub(crate) fn abandon(&self) {
        self.client().iter().for_each(LockClient::abandon);
    }

    /// Waits for a session.
    async fn connected(&mut self) -> LockClient {
        match self.client.wait_for(Option::is_some).await.map(|client| client.clone()) {
            Ok(Some(client)) => client,
            // The sender was dropped, because the service ends.
            _ => std::future::pending().await,
        }
    }

    /// Acquires locks and publishes their value. Waits without a limit, also for the cluster.
    pub(crate) async fn acquire(mut self, wanted: Wanted) -> Result<Vec<Held>, Refusal> {
        loop {
            let client = self.connected().await;
            let acquired = match wanted.names.as_slice() {
                [name] => client.acquire(name.as_str(), wanted.mode).await.map(|guard| vec![guard]),
                names => client.acquire_all(names.iter().map(|name: &LockName| (name.as_str(), wanted.mode))).await,
            };
            match acquired {
                Err(AcquireError::SessionLost | AcquireError::Closed) => {
                    self.lost.send(client.session()).ok();
                    tokio::time::sleep(PAUSE).await;
                }
                Err(AcquireError::Denied(reason)) => return Err(Refusal::Denied(reason)),
                Err(error) => return Err(Refusal::Limit(error.to_string())),
                Ok(guards) => match publish(&guards, wanted.value.as_ref()).await {
                    Ok(()) => {
                        let value = &wanted.value;
                        return Ok(guards.into_iter().map(|guard| Held { guard, value: value.clone() }).collect());
                    }
                    Err(PublishError::Limit(limit)) => return Err(Refusal::Limit(limit)),
                    Err(PublishError::Query(QueryError::Refused(reason) | QueryError::Denied(reason))) => {
                        return Err(Refusal::Denied(reason));
                    }
                    // Asks again: the locks are lost, or no primary answers.
                    Err(_) => {}
                },
            }
        }
    }
}

async fn publish(guards: &[LockGuard], value: Option<&LockValue>) -> Result<(), PublishError> {
    match value {
        Some(value) => try_join_all(guards.iter().map(|guard| guard.publish(value.as_str()))).await.map(drop),
        None => Ok(()),
    }
}

async fn stay_connected(
    backend: impl Backend,
    client: watch::Sender<Option<LockClient>>,
    lost: mpsc::UnboundedSender<SessionId>,
    mut losses: mpsc::UnboundedReceiver<SessionId>,
) {
    let mut is_reported = false;
    loop {
        match backend.connect().await {
            Ok(connected) => {
                let (session, in_hook) = (connected.session(), lost.clone());
                connected.on_lost(move || in_hook.send(session).unwrap_or_default());
                client.send_replace(Some(connected));
                if std::mem::take(&mut is_reported) {
                    backend.say("connected to the cluster");
                }
                // Reports of earlier sessions can come late.
                while losses.recv().await != Some(session) {}
                client.send_replace(None);
                backend.say("the session with the cluster is lost, and the locks of all callers with it");
            }
            Err(reason) if !is_reported => {
                backend.say(&reason);
                is_reported = true;
            }
            Err(_) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
}
