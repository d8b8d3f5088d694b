//! Members whose clocks are wrong, and tokens that follow wall-clock time.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use lock_protocol::{Marked, Period, Refusal, SetMark};
use rustix::process::Signal;

use crate::cluster::metrics::{get, sample, wait_for, watched};
use crate::cluster::{Client, Cluster, call, context, name, run, signal, token};

const LEASE: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(20);
const SECOND_US: u64 = 1_000_000;
/// The lag that the members allow, plus a heartbeat on a busy machine.
const LAG_MAX_US: u64 = 5 * SECOND_US;

/// Three members, each with a wall clock that the test can step.
struct Hosts {
    cluster: Cluster,
    ports: Vec<u16>,
}

impl Hosts {
    async fn start() -> Hosts {
        let (cluster, ports) = watched(3);
        let mut hosts = Hosts { cluster, ports };
        let library = hosts.cluster.dir.path().join("host.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/src/lab/host.c");
        let built =
            Command::new("cc").args(["-std=c23", "-shared", "-fPIC", source, "-ldl", "-o"]).arg(&library).status();
        assert!(built.expect("Rust needs cc, too").success());
        for id in 1..=3 {
            std::fs::write(hosts.faults(id), [0; 16]).expect("written");
            let variables = [("LD_PRELOAD", library.clone()), ("PLUMERIA_HOST", hosts.faults(id))];
            hosts.cluster.environment = variables.map(|(name, path)| (name.into(), path.display().to_string())).into();
            hosts.cluster.spawn(id);
        }
        hosts.cluster.primary().await;
        hosts
    }

    fn faults(&self, id: usize) -> PathBuf {
        self.cluster.dir.path().join(format!("faults-{id}"))
    }

    fn set_clock(&self, id: usize, ahead_s: i64) {
        let file = std::fs::File::options().write(true).open(self.faults(id));
        file.and_then(|file| file.write_all_at(&ahead_s.to_ne_bytes(), 8)).expect("written");
    }

    /// What the primary reports apart from being active.
    async fn primary_remarks(&self) -> String {
        self.cluster.status(self.cluster.primary().await).await.and_then(|status| status.waits_for).unwrap_or_default()
    }

    async fn wait_for_report(&self, text: &str) {
        while !self.primary_remarks().await.contains(text) {
            tokio::time::sleep(POLL).await;
        }
    }
}

fn now_us() -> u64 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_micros().try_into().expect("it fits")
}

/// Begins a job's run for the period that starts now.
async fn begin_job(cluster: &Cluster, job: &str) -> Result<Marked, Refusal> {
    let mut client = Client::open(cluster, LEASE).await;
    let token = token(&client.acquire(job).await);
    let started_ms = now_us() / 1000;
    let period = Period::new(started_ms, started_ms + 60_000).expect("a period");
    let mark =
        SetMark { session: client.session, name: name(job), token, number: 1, period, started_ms, only_check: false };
    call(client.service.set_mark(context(), mark)).await.unwrap_or(Err(Refusal::Unknown))
}

#[test]
fn a_cluster_prepared_earlier_has_higher_tokens_than_one_that_has_since_failed_over() {
    run(async {
        let prepared = Cluster::start(1).await;
        let mut later = Client::open(&prepared, LEASE).await;
        let first = token(&later.acquire("a").await).0;
        let mut old = Cluster::start(3).await;
        let primary = old.primary().await;
        old.kill(primary);
        let last = token(&Client::open(&old, LEASE).await.acquire("b").await).0;
        assert!(last > first);
        while now_us() < last + LAG_MAX_US {
            tokio::time::sleep(POLL).await;
        }
        let moved = token(&later.acquire("b").await).0;
        assert!((last + 1..now_us()).contains(&moved), "{moved} after {last}");
    });
}

#[test]
fn tokens_follow_a_clock_jump_on_a_majority_but_not_on_one_member() {
    run(async {
        let hosts = Hosts::start().await;
        let mut client = Client::open(&hosts.cluster, LEASE).await;
        let backup = hosts.cluster.primary().await % 3 + 1;
        hosts.set_clock(backup, 3600);
        hosts.wait_for_report(&format!("the clock of member {backup} is 3600 s ahead of")).await;
        assert!(token(&client.acquire("a").await).0 < now_us() + SECOND_US);

        // This is how it looks to machines that resume from a memory snapshot.
        for id in 1..=3 {
            hosts.set_clock(id, 3600);
        }
        let before_us = now_us() + 3600 * SECOND_US;
        assert!(token(&client.acquire("b").await).0 > before_us - LAG_MAX_US);
        while !(1..=3).any(|id| hosts.cluster.read_log(id).contains("the wall clock has jumped ahead")) {
            tokio::time::sleep(POLL).await;
        }
    });
}

#[test]
fn a_primary_ten_minutes_behind_blocks_no_job_reports_itself_and_hands_over_once() {
    run(async {
        let hosts = Hosts::start().await;
        let mut stepped = Vec::new();
        // The job must begin on the member with the wrong clock. If the handover happens first, try again with its
        // successor.
        let wrong = loop {
            let wrong = hosts.cluster.primary().await;
            stepped.push(wrong);
            hosts.set_clock(wrong, -600);
            hosts.wait_for_report(&format!("the clock of member {wrong} is 600 s behind")).await;
            let begun = begin_job(&hosts.cluster, &format!("job-{}", stepped.len())).await;
            // A refusal because of the time is `Invalid`. Any others come from the handover.
            assert!(!matches!(begun, Err(Refusal::Invalid(_))), "{begun:?}");
            if begun == Ok(Marked::Yours) && hosts.cluster.primary().await == wrong {
                break wrong;
            }
            hosts.set_clock(wrong, 0);
        };
        hosts.wait_for_report(&format!("the clock of member {wrong} is 600 s behind the primary's")).await;
        let port = hosts.ports[hosts.cluster.primary().await - 1];
        let metric = format!("plumeria_clock_difference_seconds{{member=\"{wrong}\"}}");
        wait_for(port, &metric, |seconds| (-600.0..-590.0).contains(&seconds)).await;
        for id in (1..=3).filter(|id| !stepped.contains(id)) {
            assert!(!hosts.cluster.read_log(id).contains("handing over, because"));
        }
    });
}

#[test]
fn when_no_majority_of_clocks_agrees_the_primary_uses_its_own_and_reports_the_other_two() {
    run(async {
        let hosts = Hosts::start().await;
        let primary = hosts.cluster.primary().await;
        let ahead = primary % 3 + 1;
        let further = (primary + 1) % 3 + 1;
        hosts.set_clock(ahead, -600);
        hosts.set_clock(further, -1200);
        hosts.wait_for_report(&format!("member {ahead} is 600 s behind the primary's")).await;
        hosts.wait_for_report(&format!("member {further} is 1200 s behind the primary's")).await;
        assert_eq!(begin_job(&hosts.cluster, "job").await, Ok(Marked::Yours));
    });
}

#[test]
fn a_paused_member_does_not_look_like_a_wrong_clock() {
    run(async {
        let hosts = Hosts::start().await;
        let primary = hosts.cluster.primary().await;
        let paused = primary % 3 + 1;
        let port = hosts.ports[primary - 1];
        let metric = format!("plumeria_clock_difference_seconds{{member=\"{paused}\"}}");
        wait_for(port, &metric, |seconds| seconds.abs() < 0.1).await;
        for (how, length_s) in [(Signal::STOP, 4), (Signal::CONT, 1)] {
            signal(hosts.cluster.pid(paused), how);
            let end_us = now_us() + length_s * SECOND_US;
            while now_us() < end_us {
                let (_, page) = get(port, "/metrics").await;
                assert!(sample(&page, &metric).is_none_or(|seconds| seconds.abs() < 0.1), "{page}");
                tokio::time::sleep(POLL).await;
            }
        }
    });
}
