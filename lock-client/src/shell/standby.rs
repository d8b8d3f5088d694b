//! The two connections that the client keeps to the likely next primary, see
//! [`core::standby`](crate::core::standby).

use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, pending, ready};
use lock_protocol::LockServiceClient;
use tokio::sync::oneshot;
use wire::{Endpoint, Expected, Hello, STANDBY_REVISION, Tls};

use crate::core::standby::StandbyEvent;
use crate::shell::dial::{CallbackDial, Ends, SLOW_DIAL_TIMEOUT, dial_service};

/// The standby connections. A drop closes them.
#[derive(Default)]
pub(crate) enum Standby {
    #[default]
    None,
    Dialling(BoxFuture<'static, Option<OpenStandby>>),
    Open(OpenStandby),
}

/// Open standby connections.
pub(crate) struct OpenStandby {
    endpoint: Endpoint,
    service: LockServiceClient,
    ends: Ends,
    /// Resolves when the member has made the second connection a callback connection.
    callback: CallbackDial,
    /// A drop asks the member to do that now.
    is_wanted: oneshot::Sender<()>,
}

impl Standby {
    /// Dials the member after the pause, which is shortened at random.
    pub(crate) fn dial(endpoint: Endpoint, tls: Option<Tls>, hello: Hello, pause: Duration) -> Self {
        let dial = async move {
            tokio::time::sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
            let (service, ends) = dial_service(&endpoint, tls.as_ref(), SLOW_DIAL_TIMEOUT).await.ok()?;
            if ends.revision < STANDBY_REVISION {
                return None;
            }
            let tls = tls.as_ref().map(|tls| (tls, Expected::AnyMember));
            let (connection, _, _) = wire::dial_with(tls, &endpoint, &hello, SLOW_DIAL_TIMEOUT).await.ok()?;
            let (is_wanted, wanted) = oneshot::channel();
            Some(OpenStandby { endpoint, service, ends, callback: connection.stand_by(wanted).boxed(), is_wanted })
        };
        Standby::Dialling(dial.boxed())
    }

    /// Waits for the next event. The caller may drop this future and wait again.
    pub(crate) async fn event(&mut self) -> StandbyEvent {
        match self {
            Standby::None => return pending().await,
            Standby::Dialling(dial) => {
                if let Some(open) = dial.await {
                    *self = Standby::Open(open);
                    return StandbyEvent::Opened;
                }
            }
            Standby::Open(open) => {
                if let Ok(connection) = (&mut open.callback).await {
                    open.callback = ready(Ok(connection)).boxed();
                    return StandbyEvent::IsPrimary;
                }
            }
        }
        *self = Standby::None;
        StandbyEvent::Closed
    }

    /// The connections, if they are open and lead to this member.
    pub(crate) fn to(self, endpoint: &Endpoint) -> Option<OpenStandby> {
        match self {
            Standby::Open(open) if open.endpoint == *endpoint => Some(open),
            _ => None,
        }
    }
}

impl OpenStandby {
    /// Asks the member to make the second connection a callback connection.
    pub(crate) fn activate(self) -> (LockServiceClient, Ends, CallbackDial) {
        drop(self.is_wanted);
        (self.service, self.ends, self.callback)
    }
}
