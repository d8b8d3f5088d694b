//! Asks another member for its view, while the client's server does not answer.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, pending};
use lock_protocol::ViewSummary;
use tokio::time::timeout;
use wire::{Endpoint, Greetings};

use crate::core::clerk::Pause;
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::dial::{Connected, context, pause_for};

/// The view of a member, and the connection for the next question. `None` if the member could not
/// be asked.
type MemberAnswer = Option<(Connected, Option<ViewSummary>)>;

/// The member that the client asks. Its drop closes the connection.
#[derive(Default)]
pub(crate) struct OtherMember {
    /// The connection on which the last question was answered.
    connection: Option<Connected>,
    /// The member that is being asked, and its answer.
    question: Option<(Endpoint, BoxFuture<'static, MemberAnswer>)>,
}

impl OtherMember {
    /// Asks the member after the pause. `limit` applies to each round trip.
    pub(crate) fn ask(
        &mut self,
        endpoint: Endpoint,
        cluster: Arc<Cluster>,
        greetings: Greetings,
        pause: Pause,
        limit: Duration,
    ) {
        let open = self.connection.take().filter(|connection| connection.server.endpoint == endpoint);
        let member = endpoint.clone();
        let question = async move {
            pause_for(pause).await;
            let connection = match open {
                Some(connection) => connection,
                None => cluster.dial(&endpoint, limit, Some(&greetings)).await.ok()?,
            };
            let status = timeout(limit, connection.server.service.status(context())).await.ok()?.ok()?;
            Some((connection, status.view))
        };
        self.question = Some((member, question.boxed()));
    }

    /// The connection on which this member has answered. A question to it that is under way gets up
    /// to `limit` to finish, because a new dial would queue at a busy member again.
    pub(crate) async fn connection_to(mut self, member: &Endpoint, limit: Duration) -> Option<Connected> {
        if !limit.is_zero() && self.question.as_ref().is_some_and(|(asked, _)| asked == member) {
            drop(timeout(limit, self.view()).await);
        }
        self.connection.filter(|open| open.server.endpoint == *member)
    }

    /// Waits for the view. `None` if the member could not be asked in time or knows no view. The
    /// caller may drop this future and wait again.
    pub(crate) async fn view(&mut self) -> Option<ViewSummary> {
        let Some((_, question)) = &mut self.question else { return pending().await };
        let answer = question.await;
        self.question = None;
        let (connection, view) = answer?;
        self.connection = Some(connection);
        view
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_dial_takes_over_the_question_to_its_server_only_if_it_has_time_to_wait() {
        let cluster = test_cluster::fake::Cluster::start(2);
        let [asked, other] = [0, 1].map(|member| cluster.addresses()[member].parse::<Endpoint>().expect("an address"));
        let long = Duration::from_secs(30);
        for (dialled, limit, takes_over) in
            [(&asked, long, true), (&asked, Duration::ZERO, false), (&other, long, false)]
        {
            let mut member = OtherMember::default();
            let own = Cluster::new(vec![asked.clone()], None, Default::default());
            member.ask(
                asked.clone(),
                own,
                Greetings::default(),
                Pause::new(Duration::from_millis(10), Duration::ZERO),
                long,
            );
            assert_eq!(member.connection_to(dialled, limit).await.is_some(), takes_over, "{dialled} {limit:?}");
        }
    }
}
