//! Asks another member for its view, while the client's server does not answer.

use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, pending};
use lock_protocol::{LockServiceClient, ViewSummary};
use tokio::time::timeout;
use wire::{Endpoint, Tls};

use crate::core::clerk::Pause;
use crate::shell::dial::{Ends, context, dial_service, pause_for};

/// An open connection to a member.
struct Connection {
    endpoint: Endpoint,
    service: LockServiceClient,
    ends: Ends,
}

/// The view of a member, and the connection for the next question. `None` if the member could not
/// be asked.
type MemberAnswer = Option<(Connection, Option<ViewSummary>)>;

/// The member that the client asks. Its drop closes the connection.
#[derive(Default)]
pub(crate) struct OtherMember {
    /// The connection on which the last question was answered.
    connection: Option<Connection>,
    question: Option<BoxFuture<'static, MemberAnswer>>,
}

impl OtherMember {
    /// Asks the member after the pause.
    pub(crate) fn ask(&mut self, endpoint: Endpoint, tls: Option<Tls>, pause: Pause, limit: Duration) {
        let open = self.connection.take().filter(|connection| connection.endpoint == endpoint);
        let question = async move {
            pause_for(pause).await;
            timeout(limit, ask(open, endpoint, tls, limit)).await.ok().flatten()
        };
        self.question = Some(question.boxed());
    }

    /// The connection on which this member has answered the last question.
    pub(crate) fn connection_to(self, member: &Endpoint) -> Option<(LockServiceClient, Ends)> {
        self.connection.filter(|open| open.endpoint == *member).map(|open| (open.service, open.ends))
    }

    /// Waits for the view. `None` if the member could not be asked in time or knows no view. The
    /// caller may drop this future and wait again.
    pub(crate) async fn view(&mut self) -> Option<ViewSummary> {
        let Some(question) = &mut self.question else { return pending().await };
        let answer = question.await;
        self.question = None;
        let (connection, view) = answer?;
        self.connection = Some(connection);
        view
    }
}

async fn ask(open: Option<Connection>, endpoint: Endpoint, tls: Option<Tls>, limit: Duration) -> MemberAnswer {
    let connection = match open {
        Some(connection) => connection,
        None => {
            let (service, ends) = dial_service(&endpoint, tls.as_ref(), limit).await.ok()?;
            Connection { endpoint, service, ends }
        }
    };
    let status = connection.service.status(context()).await.ok()?;
    Some((connection, status.view))
}
