//! The parts of `plumeria::binding` that the Python and Node tests do not reach.

use plumeria::binding::{Client, Options, Settings};

use crate::cluster;

crate::trials![binding_events_report_each_change_once_and_end_on_close];

async fn binding_events_report_each_change_once_and_end_on_close() {
    let cluster = cluster(1);
    let endpoints = Some(cluster.endpoints().join(","));
    let options = Options { endpoints, lease_s: Some(60.0), ..Options::default() };
    let client = Client::new(Settings::new(&options).expect("valid options"));
    let events = client.events();
    client.connect().await.expect("a session");
    client.lose_locks().await.expect("a loss");
    client.connect().await.expect("a new session");
    client.close().await.expect("it closes");
    client.close().await.expect("it closes again");

    let mut kinds = Vec::new();
    while let Some(event) = events.next().await {
        kinds.push(event.kind.as_str());
    }
    assert_eq!(kinds, ["connected", "lost", "connected", "closed"]);
}
