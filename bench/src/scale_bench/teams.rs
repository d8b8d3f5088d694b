//! Measures a quiet client beside a greedy one, and while the greedy one works on another cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use lock_client::{LockClient, Mode, Period, Retry, Tls, TlsFiles};
use tokio::sync::oneshot;

use super::greedy::{self, Greed, failed};
use super::outage::anywhere;
use super::run::{Scale, start};
use super::table::Outcome;
use plumeria_tests::lab::{Checked, Cluster, wrong};
use plumeria_tests::program;

const RULES: &str = "[[rule]]
client = '*'
may = ['acquire', 'list']
quota = { sessions = 1000, lock-entries = 100_000, watches = 100, marks = 1000 }";
const QUIET: &str = "quiet";
/// Pause of the quiet client between two acquires.
const PAUSE: Duration = Duration::from_millis(5);
const RATIO_MAX: f64 = 3.0;

/// Runs each kind of greed on both clusters, for a quarter of [`Scale::watch`] each.
///
/// # Errors
/// The quiet client was refused or has lost its lock.
pub async fn run_teams(scale: &Scale) -> Checked<Vec<Outcome>> {
    let rules = tempfile::NamedTempFile::new()?;
    std::fs::write(rules.path(), RULES)?;
    let (own, other) = (cluster(scale, rules.path()).await?, cluster(scale, rules.path()).await?);
    let builder = LockClient::builder(own.endpoints()).tls(tls(scale, &own, QUIET)?).lease(scale.lease).no_cache();
    let quiet = builder.clone().connect().await?;
    let held = quiet.acquire("quiet/held", Mode::Exclusive).await?;
    let mut outcomes = Vec::new();
    for (greed, name) in Greed::ALL {
        let measure = async |cluster: &Cluster| -> Checked<(f64, String)> {
            // Each phase has its own identity, so it begins with an unused quota.
            let tls = tls(scale, cluster, name)?;
            let primary = cluster.endpoint(cluster.agree(&anywhere()).await?.primary);
            let ((ready, is_ready), (stop, stopped)) = (oneshot::channel(), oneshot::channel());
            let flood = move || {
                program::runtime().map_err(failed)?.block_on(greedy::run(greed, &primary, &tls, ready, stopped))
            };
            let thread = tokio::task::spawn_blocking(flood);
            // Without the signal, the thread has an error.
            drop(is_ready.await);
            let median = median_ms(&quiet, scale.watch / 4).await?;
            use_everything(builder.clone().connect().await?).await?;
            drop(stop);
            Ok((median, thread.await.map_err(failed)??))
        };
        let ((apart, alone), (beside, shared)) = (measure(&other).await?, measure(&own).await?);
        if !held.is_valid() {
            return wrong(format!("the quiet client has lost its lock beside greed for {name}"));
        }
        let ratio = beside / apart;
        outcomes.push(Outcome::new(
            format!("median acquire beside greed for {name}"),
            format!("at most {RATIO_MAX} ×"),
            format!("{beside:.2} ms, apart {apart:.2} ms: {ratio:.1} ×. Greedy: {shared}, apart {alone}"),
            ratio <= RATIO_MAX,
        ));
    }
    Ok(outcomes)
}

async fn cluster(scale: &Scale, rules: &Path) -> Checked<Cluster> {
    let cluster = start(&scale.server, scale.log_mib, |cluster| {
        cluster.add_flag(&format!("--access-rules={}", rules.display()));
        cluster.secure()
    })?;
    cluster.agree(&anywhere()).await?;
    Ok(cluster)
}

/// Issues a certificate for a client of this cluster.
fn tls(scale: &Scale, cluster: &Cluster, name: &str) -> Checked<Tls> {
    let Some(dir) = cluster.certificates() else { return wrong("the cluster has no TLS") };
    program::expect_success(std::process::Command::new(&scale.server).arg("certs").arg(&dir).args(["--client", name]));
    let [certificate, key] = ["crt", "key"].map(|extension| dir.join(name).with_extension(extension));
    Tls::client(TlsFiles { certificate, key, authority: dir.join("ca.crt"), cluster: "plumeria".into() })
        .map_err(failed)
}

async fn median_ms(quiet: &LockClient, time: Duration) -> Checked<f64> {
    let (end, mut latencies) = (Instant::now() + time, Vec::new());
    while latencies.is_empty() || Instant::now() < end {
        tokio::time::sleep(PAUSE).await;
        let began = Instant::now();
        let _guard = quiet.acquire(format!("quiet/{}", latencies.len()), Mode::Exclusive).await?;
        latencies.push(began.elapsed());
    }
    latencies.sort_unstable();
    Ok(latencies[latencies.len() / 2].as_secs_f64() * 1e3)
}

/// Takes a watch and a mark with a new session.
async fn use_everything(client: LockClient) -> Checked<()> {
    let name = format!("quiet/job/{}", rand::random::<u64>());
    client.watch(&name).next().await.map_err(failed)?;
    drop(client.run_once(&name, Period::new(0, 1).map_err(failed)?, Retry::Never).await.map_err(failed)?);
    Ok(client.close().await?)
}
