//! A single-process cluster that dies at a break point and is restarted.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use crate::cluster::{Cluster, run, status};
use rsm::{BreakPoint, ChangeError, MemberId, Rejection};
use wire::Endpoint;

const POINT: &str = "TEST_BREAK_POINT";
const DIR: &str = "TEST_DIR";
const ENDPOINTS: &str = "TEST_ENDPOINTS";
const SIGABRT: i32 = 6;

/// Runs [`the_process_that_dies`] in its own process.
fn die_at(point: BreakPoint, dir: &Path, endpoints: &[Endpoint]) -> ExitStatus {
    let endpoints: Vec<_> = endpoints.iter().map(Endpoint::to_string).collect();
    let mut command = Command::new(std::env::current_exe().expect("this test"));
    command.args(["--exact", "break_points::the_process_that_dies"]).env(POINT, point.to_string());
    command.env(DIR, dir).env(ENDPOINTS, endpoints.join(",")).output().expect("it ran").status
}

/// Without the environment variables, this is a cluster without break points.
#[test]
fn the_process_that_dies() {
    let own_dir = tempfile::tempdir().expect("a directory");
    let dir = std::env::var(DIR).map_or_else(|_| own_dir.path().to_owned(), Into::into);
    let point = std::env::var(POINT).ok().map(|point| point.parse::<BreakPoint>().expect("a break point"));
    run(async {
        let endpoints = match std::env::var(ENDPOINTS) {
            Ok(list) => list.split(',').map(|text| text.parse().expect("an address")).collect(),
            Err(_) => crate::cluster::free_endpoints(3),
        };
        let mut cluster = Cluster::stopped(&dir, endpoints);
        cluster.start_all().await;
        cluster.remember("one").await;
        cluster.agree(1).await;
        let primary = cluster.primary().await;
        let Some(point) = point else { return };
        for member in cluster.members.values() {
            member.handle.set_break_point(point);
        }
        match point {
            BreakPoint::AfterFirstAck | BreakPoint::BeforeAck => drop(cluster.remember("two").await),
            _ => assert!(cluster.handle(primary).hand_over(None)),
        }
        std::future::pending::<()>().await;
    });
}

fn check_crash_loses_nothing(point: BreakPoint) {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let endpoints = crate::cluster::free_endpoints(3);
        let end = die_at(point, dir.path(), &endpoints);
        assert_eq!(end.signal(), Some(SIGABRT), "{end}");
        let mut cluster = Cluster::stopped(dir.path(), endpoints);
        cluster.start_all().await;
        assert_eq!(cluster.remember("two").await, 2);
        assert_eq!(cluster.remember("three").await, 3);
        cluster.agree(3).await;
        for id in 1..=3 {
            cluster.kill(id).await;
        }
    });
}

#[test]
fn a_cluster_recovers_from_a_crash_after_the_first_ack() {
    check_crash_loses_nothing(BreakPoint::AfterFirstAck);
}

#[test]
fn a_cluster_recovers_from_a_crash_before_an_ack() {
    check_crash_loses_nothing(BreakPoint::BeforeAck);
}

#[test]
fn a_cluster_recovers_from_a_crash_on_entering_a_view() {
    check_crash_loses_nothing(BreakPoint::OnEnterView);
}

#[test]
fn a_cluster_recovers_from_a_crash_between_prepare_and_accept() {
    check_crash_loses_nothing(BreakPoint::BetweenPrepareAndAccept);
}

#[test]
fn a_cluster_recovers_from_a_crash_between_accept_and_decide() {
    check_crash_loses_nothing(BreakPoint::BetweenAcceptAndDecide);
}

#[test]
fn a_partitioned_primary_answers_nothing_until_healed_while_the_others_keep_serving() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut cluster = Cluster::start(dir.path(), 3).await;
        cluster.remember("one").await;
        let old = cluster.primary().await;
        cluster.handle(old).set_break_point(BreakPoint::Partition);
        let cut_off = cluster.members.remove(&old).expect("it runs");
        let unsettled = cut_off.handle.submit(b"lost".to_vec(), false);
        assert_eq!(cluster.remember("two").await, 2);
        status(&cut_off.handle, |status| !status.serving).await;
        cut_off.handle.clear_break_points();
        cluster.members.insert(old, cut_off);
        assert_eq!(cluster.remember("three").await, 3);
        cluster.agree(3).await;
        assert_eq!(unsettled.await, Err(Rejection::Unknown));
        cluster.stop_all().await;
    });
}

#[test]
fn a_promotion_that_may_still_happen_is_not_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    run(async {
        let mut cluster = Cluster::start(dir.path(), 3).await;
        let set_partition = |is_cut: bool| {
            for handle in (1..=3).map(|id| cluster.handle(id)) {
                if is_cut { handle.set_break_point(BreakPoint::Partition) } else { handle.clear_break_points() }
            }
        };
        // On a busy machine, the primary may notice the partition before it is asked.
        for attempt in 0.. {
            assert!(attempt < 10, "no promotion was proposed");
            cluster.remember("one").await;
            cluster.agree(1).await;
            let primary = cluster.primary().await;
            let handle = cluster.handle(primary);
            let next = MemberId(primary % 3 + 1);
            set_partition(true);
            let mut promotion = std::pin::pin!(handle.promote(next));
            let at_once = tokio::time::timeout(Duration::from_secs(1), &mut promotion).await;
            if at_once.is_ok() {
                set_partition(false);
                continue;
            }
            let early = tokio::time::timeout(Duration::from_millis(2500), &mut promotion).await;
            assert!(early.is_err(), "no view can be decided, but the answer is {early:?}");
            set_partition(false);
            let answer = promotion.await;
            let decided = handle.status().view.as_ref().map(|view| view.primary);
            assert!(decided != Some(next) || !matches!(answer, Err(ChangeError::Refused(_))), "{answer:?}");
            break;
        }
        cluster.stop_all().await;
    });
}
