//! How a member finds out that it was replaced while it was away.
//!
//! The others send all messages for its id to its successor, so none of its own messages are answered. A member that is
//! not serving therefore also asks for the view in a call, whose answer comes back on the same connection. If that view
//! does not list its store, the member leaves.

use std::sync::Arc;
use std::time::Duration;

use tarpc::client;
use tokio::sync::watch;
use wire::Endpoint;

use crate::shell::net::link::{LinkContext, MemberServiceClient, far_deadline};
use crate::{Identity, MemberId, Message, Status, View};

/// Delay between rounds of calls.
const INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one call, including connecting.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Asks the other members for their view whenever this one is not serving. Never returns.
pub(crate) async fn watch(context: Arc<LinkContext>, status: watch::Receiver<Arc<Status>>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if may_be_replaced(&status.borrow()) {
            let is_connected = |(member, _): &_| context.revisions.current(*member) >= Some(wire::REVISION_MIN);
            let others = context.peers.endpoints().into_iter().filter(is_connected);
            let calls = others.map(|(member, at)| tokio::time::timeout(TIMEOUT, ask(&context, member, at)));
            futures::future::join_all(calls).await;
        }
    }
}

fn may_be_replaced(status: &Status) -> bool {
    let Identity { member, incarnation } = status.identity;
    let is_listed = status.view.as_ref().is_some_and(|view| view.lists(member, incarnation));
    status.is_leaving || (is_listed && !status.serving)
}

/// Passes the member's view to the replica if it does not list this store.
async fn ask(context: &LinkContext, member: MemberId, endpoint: Endpoint) {
    let (Some(view), own) = (serving_view(context, member, &endpoint).await, context.identity()) else { return };
    if let Some(slot) = view.slot(member)
        && !view.lists(own.member, own.incarnation)
    {
        let from = Identity { member, incarnation: slot.incarnation };
        context.deliver(view.cluster, from, Message::Paxos(paxos::Message::Decided { value: view }));
    }
}

/// Returns `None` on any failure. The link to the same member logs those.
async fn serving_view(context: &LinkContext, member: MemberId, endpoint: &Endpoint) -> Option<View> {
    let connection = context.dial_separately(member, endpoint).await?;
    let new = MemberServiceClient::new(client::Config::default(), wire::transport(connection));
    tokio::select! {
        view = new.client.serving_view(far_deadline()) => view.ok()?,
        _ = new.dispatch => None,
    }
}
