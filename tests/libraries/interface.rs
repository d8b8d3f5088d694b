//! The parts of this crate that the libraries do not reach.

use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use lock_binding::{Client, Error, ErrorKind, Job, Options, Request, Settings, Turn, Wait, v2};
use plumeria::testing::Cluster;

pub(crate) fn trials() -> impl Iterator<Item = Trial> {
    [
        Trial::test("binding_programs_for_version_0_1_2_keep_their_results", || run(earlier_program)),
        Trial::test("binding_events_report_each_change_once_and_end_with_the_close", || run(events)),
    ]
    .into_iter()
}

fn run(test: impl AsyncFnOnce(Option<String>) -> Result<(), Failed>) -> Result<(), Failed> {
    let server = crate::PROGRAMS.join("lock-server");
    let cluster = Cluster::start_with(server, 1)?;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(test(Some(cluster.endpoints().join(","))))
}

/// Each struct is a complete literal, so that a new field breaks the build.
async fn earlier_program(endpoints: Option<String>) -> Result<(), Failed> {
    let client = Client::new(Settings::new(&Options {
        endpoints,
        name: "earlier".to_owned(),
        lease_s: None,
        lock_delay_s: None,
        connect_timeout_s: None,
        tls_cert: None,
        tls_key: None,
        tls_ca: None,
        tls_cluster: None,
        has_revoke_hook: false,
    })?);
    let request = Request { locks: vec![Request::lock("a", false)?], cache: true, max_hold: None };
    let held = client.acquire(request.clone(), Wait::Unlimited).await?.remove(0);
    let token = held.token();
    let in_use = Error { kind: ErrorKind::Timeout, message: "'a': the lock is in use".to_owned() };
    assert_eq!(client.acquire(request.clone(), Wait::Try).await.err(), Some(in_use));
    held.release()?;
    assert_eq!(client.acquire_cached(&request).map(|held| held.token()), Some(token));

    let (name, period) = (Request::lock("report", false)?.0, Duration::from_secs(366 * 24 * 3600 - 1));
    let job = Job { name, period, offset: Duration::ZERO, retry: false, max_hold: None };
    assert!(matches!(client.run_once(job.clone()).await?, Turn::Run(_)));
    assert!(matches!(client.run_once(job).await?, Turn::Skip { status: "done", by: Some(_) }));
    Ok(client.close().await?)
}

async fn events(endpoints: Option<String>) -> Result<(), Failed> {
    let options = v2::Options { endpoints, lease_s: Some(60.0), ..v2::Options::default() };
    let client = v2::Client::new(v2::Settings::new(&options)?);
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
