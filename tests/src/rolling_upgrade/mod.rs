//! Upgrades the members of a cluster from one release to the next while clients compete for its
//! locks.
//!
//! `tests/rolling-upgrade REVISION` builds the old lock server from the repository. Three members
//! of the old release are stopped cleanly, one after the other, and started again on the same store
//! with the new release. On the way, each release reads everything that the other one writes: logs
//! and snapshots on the medium, messages between members, transferred snapshots, and calls of
//! clients. One member also goes back to the old release and forward again.
//!
//! After each step all members must serve and be in sync, and no two of them may report different
//! states after the same op. A member with an empty store must log that it installed a snapshot.
//! The oracle of the load and a held lock are checked throughout.
//!
//! Two clients of each release compete for further locks throughout. They are client processes of
//! the fault campaign. Each must be granted a lock after each step, none may lose its session, and
//! their common history must be linearizable.
//!
//! While the members have different releases, a client also tries to publish a value, to take a
//! permit and to run a job once. The servers must refuse each of these if a member does not know it,
//! because that member would stop. At the end they must accept all.
//!
//! # Limits of this implementation
//!
//! - `cargo test` runs the steps with this release in both roles. Without the old program, tests
//!   with stored bytes check that its formats are read and written
//!   (`lock-server/src/core/machine/tests/scripts/formats.rs`).

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use futures::stream::{self, StreamExt, TryStreamExt};
use lock_client::{LockClient, LockName, Mode, OnceError, Period, PermitError, PublishError, QueryError, Retry};
use tokio::time::{Instant, sleep};

use crate::campaign::{Books, Client, Crew, all_are_granted};
use crate::lab::{Blow, Checked, Cluster, Expected, Failure, Keeper, Storm, StormSettings, views, wrong};

const REPLICAS: u64 = 3;
/// Longer than any step.
const LEASE: Duration = Duration::from_secs(60);
/// Grants between two steps.
const SOME_GRANTS: u64 = 50;
/// Number of acquires that fill the log more than once. Its first ops then remain only in a
/// snapshot.
const CHURN: u64 = 8_000;
const CHURN_IN_FLIGHT: usize = 256;
const CHURN_KEPT: usize = 256;
/// Deadline for a member with an empty store to receive a snapshot.
const RETURN_MAX: Duration = Duration::from_secs(60);
/// Locks for which the clients of both releases compete.
const COMMON_LOCKS: u64 = 3;
/// Deadline for the first use of all features when all members have the new release.
const FEATURES_MAX: Duration = Duration::from_secs(10);

/// The two releases.
#[derive(Clone, Debug)]
pub struct Releases {
    /// Old lock server.
    pub former: PathBuf,
    /// New lock server.
    pub new: PathBuf,
    /// The program `campaign` of the old release, for its clients.
    pub former_client: PathBuf,
    /// The same of the new release.
    pub new_client: PathBuf,
}

struct Upgrade {
    cluster: Cluster,
    keeper: Keeper,
    storm: Storm,
    /// Clients of both releases, and their reports.
    clients: Vec<Client>,
    books: Books,
}

/// Runs all steps. `report` receives the description of each step before it starts.
///
/// # Errors
/// The service violated its promise.
pub async fn run_upgrade(releases: &Releases, report: &mut impl FnMut(&str)) -> Checked<()> {
    let mut upgrade = Upgrade::of_the_former(releases).await?;
    let primary = upgrade.settled().await?;
    let [one, other] = others(primary);
    report("three members of the old release serve; one is upgraded with its store");
    upgrade.restart(one, &releases.new).await?;
    upgrade.try_features().await?;
    report("it loses its disk: the old release sends it a snapshot");
    upgrade.restart_empty(one, &releases.new).await?;
    report("the others are upgraded, the primary last");
    upgrade.restart(other, &releases.new).await?;
    upgrade.restart(primary, &releases.new).await?;
    report("one goes back to the old release with its store");
    upgrade.restart(primary, &releases.former).await?;
    upgrade.try_features().await?;
    report("it loses its disk: the new release sends it a snapshot");
    upgrade.restart_empty(primary, &releases.former).await?;
    report("all members have the new release");
    upgrade.restart(primary, &releases.new).await?;
    upgrade.finish().await
}

impl Upgrade {
    async fn of_the_former(releases: &Releases) -> Checked<Upgrade> {
        let cluster = Cluster::start(&releases.former, REPLICAS)?;
        cluster.agree(&anywhere()).await?;
        let keeper = Keeper::start(&cluster).await?;
        let settings = StormSettings { lease: LEASE, ..StormSettings::default() };
        let storm = Storm::start(&cluster.endpoints(), &settings).await?;
        churn(&cluster.endpoints()).await?;
        let (books, mut clients) = (Books::default(), Vec::new());
        for (number, program) in (1..).zip([&releases.former_client, &releases.new_client].repeat(2)) {
            let (program, endpoints, books) = (program.clone(), cluster.endpoints(), books.clone());
            let crew = Crew { program, endpoints, lease: LEASE, locks: COMMON_LOCKS, languages: None, books };
            clients.push(crew.start(number, 0, number, &[])?);
        }
        Ok(Upgrade { cluster, keeper, storm, clients, books })
    }

    /// Waits until the service commits and all members are in sync. Returns the primary.
    async fn settled(&mut self) -> Checked<u64> {
        self.storm.progress(SOME_GRANTS).await?;
        self.keeper.is_served().await?;
        all_are_granted(&self.books, &self.clients.iter().map(Client::number).collect::<Vec<_>>()).await?;
        Ok(self.cluster.agree(&anywhere()).await?.primary)
    }

    /// Stops a member cleanly and starts this program on its store.
    async fn restart(&mut self, id: u64, server: &Path) -> Checked<()> {
        self.cluster.stop(id, Blow::Term).await?;
        self.cluster.set_server(server);
        self.cluster.launch(id)?;
        self.settled().await.map(drop)
    }

    /// Tries the newer features while the members have different releases. No member may stop.
    async fn try_features(&mut self) -> Checked<()> {
        accepts_features(&self.cluster.endpoints()).await?;
        self.settled().await.map(drop)
    }

    /// Restarts a member with an empty store. The others' logs have dropped their first entries by then.
    async fn restart_empty(&mut self, id: u64, server: &Path) -> Checked<()> {
        churn(&self.cluster.endpoints()).await?;
        self.cluster.stop(id, Blow::Kill).await?;
        self.cluster.wipe(id)?;
        let log_bytes = self.cluster.log_bytes(id)?;
        self.cluster.set_server(server);
        self.cluster.launch(id)?;
        let until = Instant::now() + RETURN_MAX;
        let back = loop {
            match self.cluster.returned(id, log_bytes)? {
                Some(back) => break back,
                None if Instant::now() > until => {
                    return wrong(format!("member {id} has not caught up within {RETURN_MAX:?}"));
                }
                None => sleep(Duration::from_millis(10)).await,
            }
        };
        if back.caught_up.installed_op == 0 {
            return wrong(format!("member {id} should have been sent a snapshot: {back:?}"));
        }
        self.settled().await.map(drop)
    }

    async fn finish(self) -> Checked<()> {
        let Upgrade { cluster, keeper, storm, clients, books } = self;
        storm.stop().await?;
        let until = Instant::now() + FEATURES_MAX;
        while !accepts_features(&cluster.endpoints()).await? {
            if Instant::now() > until {
                return wrong("all members have the new release, and refuse a value, a permit or a job".to_owned());
            }
            sleep(Duration::from_millis(100)).await;
        }
        // The clients of the old release go on after the first use of the newer features.
        let numbers: Vec<u64> = clients.iter().map(Client::number).collect();
        all_are_granted(&books, &numbers).await?;
        clients.iter().for_each(Client::finish);
        for client in clients {
            client.ended().await?;
        }
        books.check().await?;
        let sessions = books.open().sessions.clone();
        if sessions.len() != numbers.len() {
            return wrong(format!("a client lost its session; the sessions and their clients are {sessions:?}"));
        }
        cluster.settle(&anywhere()).await?;
        keeper.hand_over(&cluster).await?;
        cluster.settle(&anywhere()).await.map(drop)
    }
}

fn anywhere() -> Expected {
    views(1..=u64::MAX, 1..=REPLICAS)
}

/// The members besides this one.
fn others(primary: u64) -> [u64; 2] {
    [primary % REPLICAS + 1, (primary + 1) % REPLICAS + 1]
}

/// Whether the servers let a client publish a value, take a permit and run a job once.
async fn accepts_features(endpoints: &[String]) -> Checked<bool> {
    let client = LockClient::builder(endpoints).name("publisher").lease(LEASE).connect().await?;
    let guard = client.acquire("value", Mode::Exclusive).await?;
    let value = match guard.publish("v").await {
        Ok(()) => true,
        Err(PublishError::Query(QueryError::Refused(_))) => false,
        Err(error) => return wrong(format!("a value was not published: {error}")),
    };
    drop(guard);
    let permit = match async { client.semaphore("permit", 1)?.acquire_timeout(LEASE).await }.await {
        Ok(_) => true,
        Err(PermitError::Unsupported(_)) => false,
        Err(error) => return wrong(format!("a permit was not granted: {error}")),
    };
    #[expect(clippy::disallowed_methods, reason = "real processes run in real time; the bans are for the simulator")]
    let period = Period::containing(SystemTime::now(), LEASE, Duration::ZERO);
    let period = period.map_err(|error| Failure::Wrong(error.to_string()))?;
    let job = match client.run_once("job", period, Retry::Never).await {
        Ok(_) => true,
        Err(OnceError::Query(QueryError::Refused(_))) => false,
        Err(error) => return wrong(format!("a job did not run: {error}")),
    };
    client.close().await?;
    Ok(value && permit && job)
}

/// Acquires many locks once, which extends the log but not the state.
async fn churn(endpoints: &[String]) -> Checked<()> {
    let builder = LockClient::builder(endpoints).name("churn").lease(LEASE).connect_timeout(LEASE);
    let client = builder.cache(CHURN_KEPT, LEASE).connect().await?;
    let acquire = async |number: u64| {
        let name = format!("churn/{number:0width$}", width = LockName::MAX_BYTES - "churn/".len());
        client.acquire(name, Mode::Exclusive).await.map(drop).map_err(Failure::from)
    };
    stream::iter(0..CHURN).map(acquire).buffer_unordered(CHURN_IN_FLIGHT).try_collect::<()>().await?;
    Ok(client.close().await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_others_are_all_but_the_primary() {
        assert_eq!([others(1), others(2), others(3)], [[2, 3], [3, 1], [1, 2]]);
    }
}
