//! The parts of `plumeria::binding` that the libraries do not reach.

use libtest_mimic::{Failed, Trial};
use plumeria::binding::{Client, Options, Settings};
use plumeria::testing::Cluster;

pub(crate) fn trials() -> impl Iterator<Item = Trial> {
    [Trial::test("binding_events_report_each_change_once_and_end_with_the_close", || run(events))].into_iter()
}

fn run(test: impl AsyncFnOnce(Option<String>) -> Result<(), Failed>) -> Result<(), Failed> {
    let server = crate::PROGRAMS.join("lock-server");
    let cluster = Cluster::start_with(server, 1)?;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(test(Some(cluster.endpoints().join(","))))
}

async fn events(endpoints: Option<String>) -> Result<(), Failed> {
    let options = Options { endpoints, lease_s: Some(60.0), ..Options::default() };
    let client = Client::new(Settings::new(&options)?);
    let events = client.events();
    client.connect().await?;
    client.lose_locks().await?;
    client.connect().await?;
    client.close().await?;
    client.close().await?;
    let mut kinds = Vec::new();
    while let Some(event) = events.next().await {
        kinds.push(event.kind.as_str());
    }
    assert_eq!(kinds, ["connected", "lost", "connected", "closed"]);
    Ok(())
}
