//! Clusters whose data is lost, goes back in time, or comes from a later version.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lock_protocol::FencingToken;
use lock_server::machine::Op;
use lock_server::{PROGRAM, Server};
use rsm_service::CommonSettings;
use rustix::process::Signal;

use crate::cluster::{Client, Cluster, output, run, signal, token};

const POLL: Duration = Duration::from_millis(10);

async fn grant(cluster: &Cluster, lock: &str) -> FencingToken {
    token(&Client::open(cluster, Duration::from_secs(60)).await.acquire(lock).await)
}

async fn wait_for_report(cluster: &Cluster, id: usize, text: &str) {
    while !cluster.status(id).await.and_then(|status| status.waits_for).is_some_and(|line| line.contains(text)) {
        tokio::time::sleep(POLL).await;
    }
}

const NO_BOOTSTRAP_FLAGS: &str = "--no-bootstrap --auto-init=false";

fn spawn_with(cluster: &mut Cluster, id: usize, flags: &str) {
    cluster.spawn_with(id, &[cluster.arguments(id), flags.split(' ').map(str::to_owned).collect()].concat());
}

fn lose_data(cluster: &mut Cluster, id: usize) {
    cluster.kill(id);
    std::fs::remove_dir_all(cluster.data_dir(id)).expect("removed");
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success());
}

/// Starts the only member in this process, and submits a command that no client could send.
async fn server_after(cluster: &Cluster, command: Vec<u8>) -> Server {
    let server = loop {
        let list = format!("1={}", cluster.endpoints[0]).parse().ok();
        let data_dir = Some(cluster.data_dir(1));
        let flags = CommonSettings { id: Some(1), cluster: list, data_dir, ..CommonSettings::default() };
        let (settings, ()) = PROGRAM.resolve(flags, None, |_| Ok(())).expect("valid");
        match Server::start(settings).await {
            // A child process started by another test shares this process's lock on the store until it calls exec.
            Err(error) if format!("{error:?}").contains("Locked") => tokio::time::sleep(POLL).await,
            started => break started.expect("started"),
        }
    };
    server.handle().status_changes().wait_for(|status| status.serving).await.expect("it serves");
    drop(server.handle().submit(command, false).await);
    server
}

#[test]
fn after_total_data_loss_no_bootstrap_waits_and_a_new_cluster_has_higher_tokens() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let before = grant(&cluster, "a").await;
        for forbidding in [1, 3] {
            for id in 1..=3 {
                lose_data(&mut cluster, id);
            }
            for id in 1..=3 {
                spawn_with(&mut cluster, id, if id == forbidding { NO_BOOTSTRAP_FLAGS } else { "--auto-init" });
            }
            wait_for_report(&cluster, forbidding, "no-bootstrap prevents creating a cluster").await;
            // A bootstrap needs only a few messages from here.
            for id in (1..=3).cycle().take(30) {
                assert!(cluster.status(id).await.is_none_or(|status| status.view.is_none()));
                tokio::time::sleep(POLL).await;
            }
        }
        cluster.kill(3);
        cluster.spawn(3);
        assert!(grant(&cluster, "a").await > before);

        lose_data(&mut cluster, 3);
        spawn_with(&mut cluster, 3, NO_BOOTSTRAP_FLAGS);
        while !cluster.status(3).await.is_some_and(|status| status.serving) {
            tokio::time::sleep(POLL).await;
        }
    });
}

#[test]
fn a_cluster_with_counter_tokens_keeps_them_after_a_start_without_the_setting() {
    run(async {
        let mut cluster = Cluster::stopped(1);
        spawn_with(&mut cluster, 1, "--tokens=counter");
        grant(&cluster, "a").await;
        cluster.kill(1);
        cluster.spawn(1);
        assert!(grant(&cluster, "b").await.0 < 1000);
    });
}

#[test]
fn after_a_rollback_to_an_older_copy_tokens_rise_and_the_member_reports_the_lost_entries() {
    run(async {
        let (mut cluster, saved, lost) = loop {
            let mut cluster = Cluster::start(3).await;
            grant(&cluster, "first").await;
            let saved = cluster.data_dir(2).with_file_name("saved");
            signal(cluster.pid(2), Signal::STOP);
            copy(&cluster.data_dir(2), &saved);
            signal(cluster.pid(2), Signal::CONT);
            cluster.kill(3);
            let lost = grant(&cluster, "a").await;
            // Ticks follow the grant. The note's first change may still belong to an entry before it.
            for _ in 0..2 {
                let note = || std::fs::read(cluster.data_dir(1).join("committed")).ok();
                let before = note();
                while note() == before {
                    tokio::time::sleep(POLL).await;
                }
            }
            // The copy would forget a failover. It could then repeat that view and its viewstamps, which hides the
            // loss.
            if cluster.status(1).await.and_then(|status| status.view).is_some_and(|view| view.id == 1) {
                break (cluster, saved, lost);
            }
        };
        cluster.kill(1);
        lose_data(&mut cluster, 2);
        copy(&saved, &cluster.data_dir(2));
        for id in 2..=3 {
            cluster.spawn(id);
        }
        assert!(grant(&cluster, "a").await > lost);
        cluster.spawn(1);
        wait_for_report(&cluster, 1, "committed entries are lost").await;
    });
}

#[test]
fn a_member_that_stops_for_lost_entries_keeps_them_when_it_is_restarted() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        grant(&cluster, "first").await;
        let keeper = cluster.primary().await;
        let copied = keeper % 3 + 1;
        let absent = (keeper + 1) % 3 + 1;
        let saved = cluster.data_dir(copied).with_file_name("saved");
        // The primary keeps its majority, so that the lost entries contain no failover.
        signal(cluster.pid(copied), Signal::STOP);
        copy(&cluster.data_dir(copied), &saved);
        signal(cluster.pid(copied), Signal::CONT);
        cluster.kill(absent);
        grant(&cluster, "lost-lock").await;
        signal(cluster.pid(keeper), Signal::STOP);
        lose_data(&mut cluster, copied);
        copy(&saved, &cluster.data_dir(copied));
        for id in [copied, absent] {
            cluster.spawn(id);
        }
        let serves = async |id| cluster.status(id).await.is_some_and(|status| status.serving);
        while !serves(copied).await || !serves(absent).await {
            tokio::time::sleep(POLL).await;
        }
        signal(cluster.pid(keeper), Signal::CONT);
        while cluster.has_ended(keeper).is_none() {
            tokio::time::sleep(POLL).await;
        }
        let store = || std::fs::read(cluster.data_dir(keeper).join("store")).expect("it is there");
        let before = store();
        let ended = output(&cluster.arguments(keeper).iter().map(String::as_str).collect::<Vec<_>>());
        let line = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(2) && line.contains("keep this directory"), "{ended:?}");
        assert!(store() == before, "the store has changed");
    });
}

#[test]
fn a_member_stops_at_an_op_from_a_newer_version_and_again_after_each_restart() {
    run(async {
        for command in [vec![1, 99], vec![2, 99], vec![3, 0]] {
            let cluster = Cluster::stopped(1);
            let line = server_after(&cluster, command).await.wait().await.expect_err("it stops");
            assert!(line.contains("was written by a newer version"), "{line}");
            let ended = output(&[
                "--id=1",
                &format!("--cluster=1={}", cluster.endpoints[0]),
                &format!("--listen=127.0.0.1:{}", crate::cluster::free_ports(1)[0]),
                &format!("--data-dir={}", cluster.data_dir(1).display()),
            ]);
            assert!(!ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains(&line), "{ended:?}");
        }
    });
}

#[test]
fn a_restore_begins_above_the_tokens_of_an_old_store_whose_clock_was_ahead() {
    const YEAR_2100_US: u64 = 4_102_444_800_000_000;
    run(async {
        let old = Cluster::stopped(1);
        server_after(&old, Op::RaiseTokens { floor: YEAR_2100_US }.encode()).await.stop().await;
        let mut new = Cluster::stopped(1);
        let old_dir = format!("--old-data-dir={}", old.data_dir(1).display());
        let arguments = new.arguments(1);
        let restore = ["restore", "--max-lease=0s", "--no-bootstrap", &old_dir].into_iter();
        let restored = output(&restore.chain(arguments.iter().map(String::as_str)).collect::<Vec<_>>());
        assert!(restored.status.success(), "{restored:?}");
        assert!(String::from_utf8_lossy(&restored.stderr).contains("ahead of this host's clock"), "{restored:?}");
        spawn_with(&mut new, 1, NO_BOOTSTRAP_FLAGS);
        assert!(grant(&new, "a").await.0 > YEAR_2100_US + 1_000_000_000, "room for the grants that it missed");
    });
}
