//! Asks another member for its status, as a client does.

use std::time::Duration;

use lock_protocol::{LockServiceClient, MemberStatus, PERMIT_REVISION};
use tarpc::context;
use wire::{Endpoint, Expected, Hello, Role, Tls};

/// Returns the status of the member at this address, and the name of its cluster if its version reports that.
pub(crate) async fn probe(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
) -> Option<(MemberStatus, Option<String>)> {
    let ask = async {
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let tls = tls.map(|tls| (tls, Expected::AnyMember));
        let (connection, ..) = wire::dial_with(tls, endpoint, &hello, timeout).await.ok()?;
        let reports_name = connection.revision() >= PERMIT_REVISION;
        let service = LockServiceClient::new(tarpc::client::Config::default(), wire::transport(connection));
        let about = async { if reports_name { service.client.about(context::current()).await.ok() } else { None } };
        let answers = futures::future::join(service.client.status(context::current()), about);
        tokio::select! {
            (status, about) = answers => Some((status.ok()?, about.map(|about| about.cluster_name))),
            _ = service.dispatch => None,
        }
    };
    tokio::time::timeout(timeout, ask).await.ok()?
}
