//! `lock-server restore` with the data directories that have survived.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use lock_protocol::{
    BackupAnswer, BackupHeader, BackupRequest, ClientIdentity, FencingToken, KeepAlive, Marked, MemberChange, Open,
    Period, Query, Refusal, RequestNumber, SessionId, SetMark,
};
use rustix::process::Signal;
use test_cluster::wait::until_async;

use crate::cluster::{Client, Cluster, call, context, damage, dial, name, output, renew, run, signal, token};

const POLL: Duration = Duration::from_millis(10);
/// Long enough for a busy machine. Tests that start the new cluster close these sessions first.
const LEASE: Duration = Duration::from_secs(300);

/// Tries to mark a job's period, and leaves its session open.
async fn try_job(cluster: &Cluster, job: &str) -> (Client, FencingToken, Marked) {
    let mut client = Client::open(cluster, LEASE).await;
    let token = token(&client.acquire(job).await);
    let session = client.session;
    let period = Period::new(0, 1000).expect("a period");
    let mark = SetMark { session, name: name(job), token, number: 1, period, started_ms: 0, only_check: false };
    loop {
        if let Ok(Ok(marked)) = call(client.service.set_mark(context(), mark.clone())).await {
            return (client, token, marked);
        }
        tokio::time::sleep(POLL).await;
        client.go_on().await;
    }
}

/// Returns the job's token, and whether it may run.
async fn job(cluster: &Cluster, job: &str) -> (FencingToken, bool) {
    let (mut client, token, marked) = try_job(cluster, job).await;
    while !matches!(call(client.service.close(context(), client.session)).await, Ok(Ok(()))) {
        client.go_on().await;
    }
    (token, marked == Marked::Yours)
}

/// Waits until a member has all entries that the primary has now. Only a clean stop puts them on its disk for sure.
async fn catch_up(cluster: &Cluster, id: usize) {
    let last_op = cluster.status(cluster.primary().await).await.expect("it answers").last_op;
    while cluster.status(id).await.is_none_or(|status| status.commit_op < last_op) {
        tokio::time::sleep(POLL).await;
    }
}

fn stop_with_survivor(cluster: &mut Cluster, survivor: usize) {
    (1..=3).filter(|id| *id != survivor).for_each(|id| cluster.kill(id));
    cluster.terminate(survivor);
}

async fn backup(cluster: &Cluster, id: usize) -> (BackupHeader, String) {
    let (service, header) = loop {
        if let Ok(service) = dial(&cluster.endpoints[id - 1]).await
            && let Ok(Ok(BackupAnswer::Begun(header))) = call(service.backup(context(), BackupRequest::Begin)).await
        {
            break (service, header);
        }
        tokio::time::sleep(POLL).await;
    };
    let part = call(service.backup(context(), BackupRequest::Part { op: header.op, offset: 0 })).await;
    let Ok(Ok(BackupAnswer::Part(state))) = part else { panic!("no state: {part:?}") };
    let file = cluster.disk(id).join("backup");
    fs::write(&file, [header.encode(), state].concat()).expect("written");
    (header, file.display().to_string())
}

/// Returns all that the command prints, as an error if it fails.
fn restore(cluster: &Cluster, id: usize, flags: &[&str]) -> Result<String, String> {
    let member = cluster.arguments(id);
    let member: Vec<&str> = member.iter().map(String::as_str).collect();
    let ended = output(&[&["restore", "--max-lease=0s"], flags, &member].concat());
    let text = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    if ended.status.success() { Ok(text) } else { Err(text) }
}

/// Restores into a directory that is removed afterwards.
fn restore_elsewhere(flags: &[&str]) -> Result<String, String> {
    restore(&Cluster::stopped(1), 1, flags)
}

fn old_data_dir_flag(cluster: &Cluster, id: usize) -> String {
    format!("--old-data-dir={}", cluster.data_dir(id).display())
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(dir).expect("listed").flatten();
    entries.filter_map(|entry| Some((entry.file_name().into(), fs::read(entry.path()).ok()?))).collect()
}

fn remove_files(dir: &Path) {
    files(dir).keys().for_each(|name| fs::remove_file(dir.join(name)).expect("removed"));
}

#[track_caller]
fn assert_contains_all(text: &str, expected: &[&str]) {
    assert!(expected.iter().all(|part| text.contains(part)), "wanted: {expected:?}\n{text}");
}

#[test]
fn l24_the_survivor_adds_the_mark_and_the_lease_that_the_backup_lacks_and_is_not_changed() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        job(&cluster, "before").await;
        let (_, file) = backup(&cluster, cluster.primary().await).await;
        try_job(&cluster, "monthly").await;
        catch_up(&cluster, 2).await;
        assert_contains_all(
            &restore_elsewhere(&[&old_data_dir_flag(&cluster, 2)]).expect_err("it runs"),
            &["is in use"],
        );
        stop_with_survivor(&mut cluster, 2);
        let before = files(&cluster.data_dir(2));
        let from = format!("restored from {}\n", cluster.data_dir(2).display());
        for sources in [&[&*old_data_dir_flag(&cluster, 2)][..], &[&file, &old_data_dir_flag(&cluster, 2)]] {
            assert_contains_all(
                &restore_elsewhere(sources).expect("restored"),
                &[&from, "restored: 2;", "waiting period of 5 min\nthat is longer than --max-lease"],
            );
        }
        assert!(files(&cluster.data_dir(2)) == before, "the source has changed");
    });
}

#[test]
fn a_survivor_becomes_the_new_cluster_in_its_own_directory_and_the_others_join() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let (before, _) = job(&cluster, "monthly").await;
        catch_up(&cluster, 2).await;
        let timer = format!("--backup-file={}", backup(&cluster, cluster.primary().await).await.1);
        for id in [1, 3] {
            cluster.kill(id);
            fs::remove_dir_all(cluster.data_dir(id)).expect("removed");
        }
        // A member with a new disk learns the old view, but gets no state.
        cluster.spawn(1);
        while cluster.status(1).await.is_none_or(|status| status.view.is_none()) {
            tokio::time::sleep(POLL).await;
        }
        cluster.kill(1);
        cluster.terminate(2);
        assert_contains_all(
            &restore(&cluster, 1, &[&old_data_dir_flag(&cluster, 1), &timer]).expect_err("the wrong host"),
            &["has no state"],
        );
        assert_contains_all(&restore(&cluster, 2, &[]).expect_err("it has data"), &["add --old-data-dir"]);
        fs::remove_dir_all(cluster.data_dir(1)).expect("removed");

        let survived = files(&cluster.data_dir(2));
        let text = restore(&cluster, 2, &[&old_data_dir_flag(&cluster, 2)]).expect("restored");
        let aside = text.lines().find_map(|line| line.strip_prefix("the old files are now in ")).expect("a line");
        (1..=3).for_each(|id| cluster.spawn(id));
        let is_whole = |view: lock_protocol::ViewSummary| view.in_sync.len() == 3;
        while !cluster.status(3).await.and_then(|status| status.view).is_some_and(is_whole) {
            tokio::time::sleep(POLL).await;
        }
        cluster.kill(2);
        let (after, runs) = job(&cluster, "monthly").await;
        assert!(after > before && !runs, "{after} after {before}");
        assert!(files(Path::new(aside)) == survived, "the old files have changed");
    });
}

/// Stops a cluster of three, and restores it on these hosts. A source adds nothing to the shortest wait.
async fn restored_on(hosts: &[usize]) -> Cluster {
    let mut cluster = Cluster::start(3).await;
    job(&cluster, "a").await;
    for id in hosts {
        catch_up(&cluster, *id).await;
    }
    (1..=3).for_each(|id| cluster.kill(id));
    for id in hosts {
        restore(&cluster, *id, &[&old_data_dir_flag(&cluster, *id)]).expect("restored");
    }
    cluster
}

async fn wait_until_serving(cluster: &Cluster, id: usize) {
    while cluster.status(id).await.is_none_or(|status| !status.serving) {
        tokio::time::sleep(POLL).await;
    }
}

/// Starts members while a running one is paused, so that they do not notice it.
async fn start_unseen(cluster: &mut Cluster, running: usize, ids: &[usize]) {
    signal(cluster.pid(running), Signal::STOP);
    ids.iter().for_each(|id| cluster.spawn(*id));
    wait_until_serving(cluster, ids[0]).await;
    signal(cluster.pid(running), Signal::CONT);
}

/// Checks that a primary refuses sessions with this text for several ticks, although it gets keep-alives.
async fn assert_waits(cluster: &Cluster, id: usize, expected: &str) {
    for _ in 0..25 {
        wait_until_serving(cluster, id).await;
        let service = dial(&cluster.endpoints[id - 1]).await.expect("it listens");
        let keep_alive = KeepAlive { session: SessionId(1), stamp: 1, floor: RequestNumber(0) };
        drop(call(renew(&service, keep_alive)).await);
        let open = Open { nonce: 1, lease_ms: 1000, identity: ClientIdentity::default() };
        let refusal = call(service.open(context(), open)).await.expect("an answer").expect_err("no session");
        if refusal != Refusal::ViewChanging {
            assert_contains_all(&refusal.to_string(), &[expected]);
        }
        tokio::time::sleep(10 * POLL).await;
    }
}

fn start_empty(cluster: &mut Cluster, id: usize) {
    fs::remove_dir_all(cluster.data_dir(id)).expect("removed");
    cluster.spawn(id);
}

#[test]
fn a_restored_cluster_opens_no_session_while_the_old_members_can_have_a_majority() {
    run(async {
        let mut cluster = restored_on(&[1]).await;
        cluster.spawn(1);
        wait_until_serving(&cluster, 1).await;
        start_unseen(&mut cluster, 1, &[2, 3]).await;
        assert_waits(&cluster, 1, "waiting for members 2, 3").await;
        wait_until_serving(&cluster, 2).await;
        [2, 3].into_iter().for_each(|id| cluster.kill(id));
        start_empty(&mut cluster, 2);
        assert!(!job(&cluster, "a").await.1);
    });
}

#[test]
fn a_restore_with_an_outdated_list_waits_for_a_majority_of_the_stored_members_too() {
    run(async {
        for (stored, configured, early, awaited) in [(5, 3, &[2][..], "3, 4, 5."), (3, 5, &[4, 5], "2, 3.")] {
            let mut cluster = Cluster::stopped(5);
            let all = cluster.endpoints.clone();
            cluster.endpoints.truncate(stored);
            (1..=stored).for_each(|id| cluster.spawn(id));
            job(&cluster, "a").await;
            catch_up(&cluster, 1).await;
            cluster.terminate(1);
            (2..=stored).for_each(|id| cluster.kill(id));
            cluster.endpoints = all[..configured].to_vec();
            let text = restore(&cluster, 1, &[&old_data_dir_flag(&cluster, 1)]).expect("restored");
            fs::remove_dir_all(cluster.data_dir(2)).expect("removed");
            [1].iter().chain(early).for_each(|id| cluster.spawn(*id));
            while cluster.status(1).await.and_then(|it| it.view).is_none_or(|it| it.in_sync.len() <= early.len()) {
                tokio::time::sleep(POLL).await;
            }
            assert_waits(&cluster, cluster.primary().await, &format!("waiting for members {awaited}")).await;
            assert_contains_all(&text, &["configured members: 1=", "stored members: 1=", "when 3 of the 5 members"]);
            start_empty(&mut cluster, 3);
            assert!(!job(&cluster, "a").await.1);
        }
    });
}

#[test]
fn a_restore_onto_other_addresses_neither_lists_nor_awaits_the_stored_members() {
    run(async {
        let original = restored_on(&[]).await;
        let mut copy = Cluster::stopped(1);
        let text = restore(&copy, 1, &[&old_data_dir_flag(&original, 1)]).expect("restored");
        assert_contains_all(&text, &[&original.endpoints[2].to_string(), "stored members must never start again"]);
        copy.spawn(1);
        assert!(!job(&copy, "a").await.1);
        assert_eq!(copy.status(1).await.and_then(|status| status.view).expect("a view").members.len(), 1);
    });
}

#[test]
fn a_restore_warns_of_a_backup_that_does_not_show_the_members() {
    run(async {
        let cluster = Cluster::start(1).await;
        job(&cluster, "a").await;
        let (_, file) = backup(&cluster, 1).await;
        for flags in [&[file.as_str()][..], &[&file, "--no-add-members"]] {
            let text = restore_elsewhere(flags).expect("restored");
            assert_contains_all(&text, &["stored members: unknown", "last member list is unknown"]);
        }
    });
}

#[test]
fn of_two_restores_only_the_one_that_the_third_member_joins_opens_sessions() {
    run(async {
        let mut cluster = restored_on(&[1, 2]).await;
        cluster.spawn(1);
        wait_until_serving(&cluster, 1).await;
        start_empty(&mut cluster, 3);
        job(&cluster, "b").await;
        signal(cluster.pid(3), Signal::STOP);
        start_unseen(&mut cluster, 1, &[2]).await;
        signal(cluster.pid(3), Signal::CONT);
        assert_waits(&cluster, 2, "waiting for members 1, 3").await;
    });
}

#[test]
fn two_paused_restores_agree_on_which_one_to_keep() {
    run(async {
        let mut cluster = restored_on(&[1, 2]).await;
        let mut restores = Vec::new();
        for id in [1, 2] {
            cluster.spawn(id);
            wait_until_serving(&cluster, id).await;
            restores.push((rsm::ClusterId(cluster.status(id).await.expect("it answers").cluster), id));
        }
        restores.sort();
        let (lowest, kept) = restores[0];
        let (_, emptied) = restores[1];
        wait_until_reported(&cluster, kept, &format!("keep this one (cluster {lowest})")).await;
        wait_until_reported(&cluster, emptied, &format!("keep that one (cluster {lowest})")).await;
        cluster.kill(emptied);
        start_empty(&mut cluster, emptied);
        assert!(!job(&cluster, "a").await.1);
    });
}

#[test]
fn a_restore_while_the_cluster_is_serving_is_rejected_and_creates_no_store() {
    run(async {
        // A single member has no failover, during which the restore would find no serving cluster.
        let serving = Cluster::start(1).await;
        let earlier = Cluster::start(1).await;
        job(&serving, "a").await;
        job(&earlier, "b").await;
        let files = [backup(&serving, 1).await.1, backup(&earlier, 1).await.1];
        let mut new = Cluster::stopped(3);
        new.endpoints[0] = serving.endpoints[0].clone();
        for flags in [&[files[0].as_str()][..], &[&files[0], "--name=other"], &[&files[1]], &[]] {
            assert_contains_all(&restore(&new, 3, flags).expect_err("it serves"), &["start this member empty"]);
            assert!(!new.data_dir(3).exists(), "{flags:?} has created a store");
        }
    });
}

/// Waits until a member's status has this text, and returns all of it.
async fn wait_until_reported(cluster: &Cluster, id: usize, expected: &str) -> String {
    loop {
        match cluster.status(id).await.and_then(|status| status.waits_for) {
            Some(line) if line.contains(expected) => return line,
            _ => tokio::time::sleep(POLL).await,
        }
    }
}

async fn change(cluster: &Cluster, id: usize, change: MemberChange) -> Result<u64, Refusal> {
    let service = dial(&cluster.endpoints[id - 1]).await.expect("it listens");
    call(service.change_members(context(), change)).await.expect("an answer")
}

/// Starts a member with its data, and returns whether another cluster keeps it out.
async fn is_kept_out(cluster: &mut Cluster, id: usize) -> bool {
    fs::write(cluster.log(id), "").expect("emptied");
    cluster.spawn(id);
    while cluster.status(id).await.is_none() {
        if cluster.read_log(id).contains("could grant the same locks") {
            return true;
        }
        tokio::time::sleep(POLL).await;
    }
    false
}

#[test]
fn a_paused_restore_keeps_no_member_out_and_removes_no_running_member() {
    run(async {
        let mut cluster = restored_on(&[3]).await;
        cluster.spawn(3);
        wait_until_reported(&cluster, 3, "'lockctl members remove 1 2 --data-destroyed'").await;
        for (id, advice) in [(1, "belongs to another cluster"), (2, "keep that one")] {
            assert!(!is_kept_out(&mut cluster, id).await, "member {id}");
            let line = wait_until_reported(&cluster, 3, advice).await;
            assert!(!line.contains("remove"), "{line}");
            let replace = MemberChange::Replace { member: 1, address: "unix:/nowhere".into() };
            for refused in [MemberChange::Remove { member: 1 }, MemberChange::Remove { member: 2 }, replace] {
                let refusal = change(&cluster, 3, refused).await.expect_err("an old member runs");
                assert_contains_all(&refusal.to_string(), &["no member can be removed"]);
            }
        }
        cluster.kill(3);
        start_empty(&mut cluster, 3);
        assert!(!job(&cluster, "a").await.1);
        catch_up(&cluster, 3).await;
    });
}

#[test]
fn a_paused_restore_answers_queries_only_until_the_old_cluster_serves_again() {
    run(async {
        let mut cluster = restored_on(&[3]).await;
        cluster.spawn(3);
        wait_until_reported(&cluster, 3, "'lockctl members remove 1 2 --data-destroyed'").await;
        let restored = dial(&cluster.endpoints[2]).await.expect("it listens");
        let ask =
            async || call(restored.query(context(), Query::Kept { after: None, limit: 1 })).await.expect("an answer");
        until_async("it answers", async || ask().await.is_ok()).await;

        cluster.spawn(1);
        cluster.spawn(2);
        until_async("it refuses", async || matches!(ask().await, Err(Refusal::NotPrimary { hint: None }))).await;
    });
}

#[test]
fn a_paused_restore_keeps_out_old_members_that_it_does_not_list() {
    run(async {
        let mut cluster = restored_on(&[]).await;
        let mut new = Cluster::stopped(3);
        new.endpoints[2] = cluster.endpoints[2].clone();
        restore(&new, 3, &[&old_data_dir_flag(&cluster, 3)]).expect("restored");
        new.spawn(3);
        wait_until_reported(&new, 3, "lockctl members remove").await;
        for id in [1, 2] {
            assert!(is_kept_out(&mut cluster, id).await, "member {id}");
            assert!(!cluster.data_dir(id).join("replaced").exists(), "member {id}");
        }
        assert_contains_all(&cluster.read_log(1), &["by mistake and is still waiting for members, stop its members"]);
        new.kill(3);
        assert!(!job(&cluster, "a").await.1);
    });
}

#[test]
fn the_backup_of_a_paused_restore_keeps_no_member_out() {
    run(async {
        let mut cluster = Cluster::start(5).await;
        job(&cluster, "a").await;
        catch_up(&cluster, 1).await;
        (1..=5).for_each(|id| cluster.kill(id));
        restore(&cluster, 1, &[&old_data_dir_flag(&cluster, 1)]).expect("restored");
        cluster.spawn(1);
        start_empty(&mut cluster, 2);
        wait_until_serving(&cluster, 2).await;
        (3..=5).for_each(|id| cluster.spawn(id));
        for id in 3..=5 {
            wait_until_serving(&cluster, id).await;
            assert!(!cluster.data_dir(id).join("replaced").exists(), "member {id}");
        }
    });
}

#[test]
fn old_members_that_have_seen_their_replacement_stay_stopped_until_the_record_is_deleted() {
    run(async {
        let mut cluster = restored_on(&[3]).await;
        cluster.spawn(3);
        for member in [1, 2] {
            wait_until_reported(&cluster, 3, "lockctl members remove").await;
            change(&cluster, 3, MemberChange::Remove { member }).await.expect("removed");
        }
        wait_until_serving(&cluster, 3).await;
        let record = |cluster: &Cluster, id| cluster.data_dir(id).join("replaced");
        let before = files(&cluster.data_dir(1));
        for id in [1, 2] {
            assert!(is_kept_out(&mut cluster, id).await, "member {id}");
        }
        cluster.kill(3);
        for id in [1, 2] {
            cluster.kill(id);
            assert!(is_kept_out(&mut cluster, id).await, "member {id} starts while its replacement is down");
            let remedy = format!("delete {}", record(&cluster, id).display());
            assert_contains_all(&cluster.read_log(id), &[&format!("is active at {}", cluster.endpoints[2]), &remedy]);
        }
        let mut after = files(&cluster.data_dir(1));
        after.remove(Path::new("replaced"));
        assert!(after == before, "the store has changed");
        [1, 2].into_iter().for_each(|id| fs::remove_file(record(&cluster, id)).expect("removed"));
        assert!(!job(&cluster, "a").await.1);
    });
}

#[test]
fn a_directory_of_a_replaced_cluster_gives_no_state_until_the_record_is_deleted() {
    run(async {
        let mut cluster = restored_on(&[3]).await;
        cluster.spawn(3);
        start_empty(&mut cluster, 2);
        job(&cluster, "after the restore").await;
        catch_up(&cluster, 3).await;
        assert!(is_kept_out(&mut cluster, 1).await);
        let record = cluster.data_dir(1).join("replaced");
        until_async("it records the other cluster", async || record.exists()).await;
        [1, 2].into_iter().for_each(|id| cluster.kill(id));
        cluster.terminate(3);

        let replaced = old_data_dir_flag(&cluster, 1);
        let current = old_data_dir_flag(&cluster, 3);
        for sources in [&[&*replaced][..], &[&replaced, &current]] {
            let refused = restore_elsewhere(sources).expect_err("it lacks the later mark");
            assert_contains_all(&refused, &["another one has replaced", &format!("delete {}", record.display())]);
        }
        assert_contains_all(&restore_elsewhere(&[&current, &replaced]).expect("restored"), &["marks restored: 2;"]);
        fs::remove_file(record).expect("removed");
        restore_elsewhere(&[&replaced]).expect("restored");
    });
}

#[test]
fn old_members_notice_a_restore_at_an_address_that_only_their_stored_view_has() {
    run(async {
        let mut cluster = restored_on(&[3]).await;
        cluster.spawn(3);
        for member in [1, 2] {
            wait_until_reported(&cluster, 3, "lockctl members remove").await;
            change(&cluster, 3, MemberChange::Remove { member }).await.expect("removed");
        }
        job(&cluster, "b").await;
        // As in a cluster that has grown from one member, the hosts list only "1" and "1,2".
        cluster.spares.extend([2, 3]);
        for id in [1, 2] {
            assert!(is_kept_out(&mut cluster, id).await, "member {id}");
            assert!(cluster.data_dir(id).join("replaced").exists(), "member {id}");
        }
    });
}

#[test]
fn a_drill_on_a_retired_host_delays_a_start_only_while_it_runs() {
    run(async {
        let mut cluster = Cluster::start(2).await;
        job(&cluster, "a").await;
        let (_, file) = backup(&cluster, cluster.primary().await).await;
        (1..=2).for_each(|id| cluster.kill(id));
        let mut drill = Cluster::stopped(1);
        restore(&drill, 1, &[&file]).expect("restored");
        drill.spawn(1);
        job(&drill, "b").await;

        cluster.endpoints.push(drill.endpoints[0].clone());
        for id in [1, 2] {
            assert!(is_kept_out(&mut cluster, id).await, "member {id}");
            assert!(!cluster.data_dir(id).join("replaced").exists(), "member {id}");
        }
        assert_contains_all(&cluster.read_log(1), &["stop the drill"]);
        drill.kill(1);
        assert!(!job(&cluster, "a").await.1);
    });
}

#[test]
fn a_differently_named_cluster_blocks_startup_only_if_its_address_is_in_the_stored_view() {
    run(async {
        let mut cluster = Cluster::start(2).await;
        job(&cluster, "a").await;
        (1..=2).for_each(|id| cluster.kill(id));
        // As after a removal, the configuration has an address that the view lacks.
        cluster.endpoints.push(Cluster::stopped(1).endpoints[0].clone());
        for (name, at, starts) in
            [("other", 3, true), ("plumeria", 3, false), ("other", 2, false), ("plumeria", 2, false)]
        {
            let mut other = Cluster::stopped(1);
            other.endpoints[0] = cluster.endpoints[at - 1].clone();
            other.extra_arguments[0].push(format!("--name={name}"));
            other.spawn(1);
            other.primary().await;
            fs::remove_file(cluster.log(1)).expect("removed");
            cluster.spawn(1);
            let waits = || cluster.read_log(1).contains("could grant the same locks");
            while !waits() && cluster.status(1).await.is_none() {
                tokio::time::sleep(POLL).await;
            }
            assert_eq!(!waits(), starts, "{name} at the address of member {at}");
            cluster.kill(1);
            let has_record = fs::remove_file(cluster.data_dir(1).join("replaced")).is_ok();
            assert_eq!(has_record, name == "plumeria" && at == 2, "{name} at the address of member {at}");
        }
    });
}

#[test]
fn a_restore_warns_of_old_members_for_which_it_does_not_wait() {
    run(async {
        let cluster = restored_on(&[]).await;
        let source = old_data_dir_flag(&cluster, 1);
        let with_first_host = |size| {
            let mut new = Cluster::stopped(size);
            new.endpoints[0] = cluster.endpoints[0].clone();
            new
        };
        let short_list = restore(&with_first_host(2), 1, &[&source]).expect("restored");
        assert_contains_all(&short_list, &["lacks member 3"]);
        let long_list = restore(&with_first_host(5), 1, &[&source]).expect("restored");
        assert_contains_all(&long_list, &["has no member 4", &format!("lacks member 2 at {}", cluster.endpoints[1])]);
        assert_contains_all(
            &restore(&Cluster::stopped(3), 1, &[&source, "--no-add-members"]).expect("restored"),
            &["with --no-add-members"],
        );
        let text = restore(&cluster, 1, &[&source]).expect("restored");
        assert!(text.contains("when 2 of the 3 members") && !text.contains("warning"), "{text}");
    });
}

/// The time in the line `the state is from`.
fn state_time(text: &str) -> SystemTime {
    let time = text.lines().find_map(|line| line.strip_prefix("the state is from ")?.split_once(", "));
    humantime::parse_rfc3339(time.unwrap_or_else(|| panic!("no time: {text}")).0).expect("a time")
}

#[test]
fn a_restore_states_the_time_of_a_directory_and_of_a_file() {
    run(async {
        let began = SystemTime::now();
        let mut cluster = Cluster::start(1).await;
        job(&cluster, "a").await;
        let (header, file) = backup(&cluster, 1).await;
        cluster.terminate(1);
        let of_file = state_time(&restore_elsewhere(&[&file]).expect("restored"));
        assert_eq!(of_file, SystemTime::UNIX_EPOCH + Duration::from_secs(header.taken_us / 1_000_000));
        let of_directory = state_time(&restore_elsewhere(&[&old_data_dir_flag(&cluster, 1)]).expect("restored"));
        assert!(began < of_directory + Duration::from_secs(1) && of_directory <= SystemTime::now());

        let ahead = format!("--token-floor={}", header.taken_us + 86_400_000_000);
        restore(&cluster, 1, &[&old_data_dir_flag(&cluster, 1), &ahead]).expect("restored");
        assert_contains_all(
            &restore_elsewhere(&[&old_data_dir_flag(&cluster, 1)]).expect("restored"),
            &["is from an unknown time"],
        );
    });
}

#[test]
fn a_second_restore_does_not_report_the_first_restores_time_as_the_states_time() {
    run(async {
        let mut cluster = Cluster::start(1).await;
        try_job(&cluster, "a").await;
        cluster.terminate(1);
        restore(&cluster, 1, &[&old_data_dir_flag(&cluster, 1)]).expect("restored");
        cluster.spawn(1);
        let file = loop {
            match backup(&cluster, 1).await {
                (header, file) if header.taken_us > 0 => break file,
                _ => tokio::time::sleep(POLL).await,
            }
        };
        cluster.terminate(1);
        for source in [old_data_dir_flag(&cluster, 1), file] {
            assert_contains_all(&restore_elsewhere(&[&source]).expect("restored"), &["is from an unknown time"]);
        }
    });
}

#[test]
fn a_backup_from_a_member_without_a_majority_has_the_time_of_its_state() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        job(&cluster, "a").await;
        let survivor = cluster.primary().await;
        let served_us = backup(&cluster, survivor).await.0.taken_us;
        (1..=3).filter(|id| *id != survivor).for_each(|id| cluster.kill(id));
        while cluster.status(survivor).await.is_none_or(|status| status.serving) {
            tokio::time::sleep(POLL).await;
        }
        let times = [backup(&cluster, survivor).await.0.taken_us, backup(&cluster, survivor).await.0.taken_us];
        assert!(served_us > 0 && times[0] >= served_us && times[0] == times[1], "{served_us} {times:?}");
        cluster.kill(survivor);
        cluster.spawn(survivor);
        let (header, file) = backup(&cluster, survivor).await;
        assert_eq!(header.taken_us, 0);
        assert_contains_all(&String::from_utf8_lossy(&output(&["show", &file]).stdout), &["at an unknown time"]);
    });
}

#[test]
fn the_state_of_another_cluster_is_left_out_with_a_warning() {
    run(async {
        let mut first = Cluster::start(1).await;
        let mut second = Cluster::start(1).await;
        job(&first, "a").await;
        let (_, file) = backup(&first, 1).await;
        for name in ["b", "c", "d"] {
            try_job(&second, name).await;
        }
        first.kill(1);
        second.kill(1);
        for own in [&file, &old_data_dir_flag(&first, 1)] {
            let text = restore_elsewhere(&[own, &old_data_dir_flag(&second, 1)]).expect("restored");
            assert_contains_all(&text, &["restored: 1;", "belongs to a different cluster", "waiting period of 5 min"]);
        }
        let refused = restore(&second, 1, &[&file, &old_data_dir_flag(&second, 1)]).expect_err("it would be replaced");
        assert_contains_all(&refused, &["belongs to a different cluster"]);
    });
}

#[test]
fn the_refusal_for_two_clusters_that_disagree_on_a_member_names_their_sources() {
    run(async {
        let [mut first, mut second] = [2, 2].map(Cluster::stopped);
        second.endpoints[0] = first.endpoints[0].clone();
        for cluster in [&mut first, &mut second] {
            (1..=2).for_each(|id| cluster.spawn(id));
            job(cluster, "a").await;
            catch_up(cluster, 2).await;
            (1..=2).for_each(|id| cluster.kill(id));
        }
        let expected = [&first, &second].map(|it| (it.data_dir(2).display().to_string(), it.endpoints[1].to_string()));
        let mut new = Cluster::stopped(1);
        new.endpoints[0] = first.endpoints[0].clone();
        let refused =
            restore(&new, 1, &[&old_data_dir_flag(&first, 2), &old_data_dir_flag(&second, 2)]).expect_err("a conflict");
        expected
            .iter()
            .for_each(|(source, address)| assert_contains_all(&refused, &["disagree on a member", source, address]));
    });
}

#[test]
fn a_damaged_directory_gives_the_state_before_the_damage_and_an_empty_one_is_refused() {
    run(async {
        let mut cluster = Cluster::start(1).await;
        for name in ["first", "damaged-job", "last"] {
            job(&cluster, name).await;
        }
        cluster.terminate(1);
        assert!(damage(&cluster.data_dir(1), b"damaged-job") > 0);
        let before = files(&cluster.data_dir(1));
        assert_contains_all(
            &restore_elsewhere(&[&old_data_dir_flag(&cluster, 1)]).expect("restored"),
            &["restored: 1;", "is damaged after", "may lack marks"],
        );
        assert!(files(&cluster.data_dir(1)) == before, "the source has changed");
        let empty = format!("--old-data-dir={}", cluster.disk(1).display());
        assert_contains_all(
            &restore_elsewhere(&[&empty]).expect_err("no store"),
            &[&cluster.disk(1).display().to_string()],
        );
    });
}

#[test]
fn a_witness_adds_the_entries_that_a_lagging_replica_has_missed() {
    run(async {
        let mut cluster = Cluster::stopped(3);
        cluster.witnesses.extend([3]);
        (1..=3).for_each(|id| cluster.spawn(id));
        job(&cluster, "a").await;
        catch_up(&cluster, 2).await;
        cluster.terminate(2);
        job(&cluster, "b").await;
        [1, 3].into_iter().for_each(|id| cluster.kill(id));
        assert_contains_all(
            &restore_elsewhere(&[&old_data_dir_flag(&cluster, 2)]).expect("restored"),
            &["restored: 1;"],
        );
        assert_contains_all(
            &restore_elsewhere(&[&old_data_dir_flag(&cluster, 2), &old_data_dir_flag(&cluster, 3)]).expect("restored"),
            &["restored: 2;"],
        );
    });
}

#[test]
fn each_durability_mode_restores_what_it_has_stored() {
    run(async {
        for (mode, expected) in [("full-ss", "restored: 1;"), ("ring", "restored: 1;"), ("epoch-ss", "in memory")] {
            let memory = tempfile::tempdir_in("/dev/shm").expect("a directory");
            let memory_dir = |id: usize| format!("--memory-dir={}/{id}", memory.path().display());
            let mut cluster = Cluster::stopped(3);
            for id in 1..=3 {
                cluster.extra_arguments[id - 1].extend([format!("--durability={mode}"), memory_dir(id)]);
                cluster.spawn(id);
            }
            job(&cluster, "a").await;
            let survivor = cluster.primary().await;
            stop_with_survivor(&mut cluster, survivor);
            let text =
                restore_elsewhere(&[&old_data_dir_flag(&cluster, survivor), &memory_dir(survivor)]).expect("restored");
            assert_contains_all(&text, &[expected]);
        }
    });
}

/// Returns a stopped cluster with counter tokens that has run the job `a`. Its member keeps the setting.
async fn stopped_with_counter_tokens() -> Cluster {
    let mut cluster = Cluster::stopped(1);
    cluster.extra_arguments[0].push("--tokens=counter".into());
    cluster.spawn(1);
    job(&cluster, "a").await;
    cluster.kill(1);
    cluster
}

/// Whether the stopped member has clock tokens. A restore from its directory needs no choice then.
fn has_clock_tokens(cluster: &Cluster) -> bool {
    restore_elsewhere(&[&old_data_dir_flag(cluster, 1)]).is_ok_and(|text| !text.contains("from an unknown time"))
}

#[test]
fn a_restore_of_counter_tokens_changes_nothing_until_the_operator_chooses() {
    run(async {
        let cluster = stopped_with_counter_tokens().await;
        let source = old_data_dir_flag(&cluster, 1);
        let before = files(&cluster.data_dir(1));
        for result in [
            restore(&cluster, 1, &[&source]),
            restore(&cluster, 1, &[&source, "--token-floor=5000"]),
            // Only the source shows the kind of tokens, and then only the setting.
            restore_elsewhere(&[&source]),
            restore_elsewhere(&["--tokens=counter"]),
        ] {
            assert_contains_all(
                &result.expect_err("no choice"),
                &["--small-tokens", "--token-floor", "--clock-tokens"],
            );
        }
        assert!(files(&cluster.data_dir(1)) == before, "the directory has changed");
    });
}

#[test]
fn counter_tokens_stay_small_above_a_floor() {
    run(async {
        let mut cluster = stopped_with_counter_tokens().await;
        let source = old_data_dir_flag(&cluster, 1);
        assert_contains_all(
            &restore(&cluster, 1, &[&source, "--small-tokens"]).expect_err("no floor"),
            &["--token-floor"],
        );
        restore(&cluster, 1, &[&source, "--small-tokens", "--token-floor=5000"]).expect("restored");
        cluster.spawn(1);
        let (token, runs) = job(&cluster, "a").await;
        assert!((5001..1_000_000).contains(&token.0) && !runs, "{token}");
    });
}

#[test]
fn counter_tokens_become_clock_tokens_on_request_whatever_the_setting() {
    run(async {
        let mut cluster = stopped_with_counter_tokens().await;
        restore(&cluster, 1, &[&old_data_dir_flag(&cluster, 1), "--clock-tokens"]).expect("restored");
        cluster.spawn(1);
        let (token, runs) = job(&cluster, "a").await;
        assert!(token.0 > 10_u64.pow(15) && !runs, "{token}");
        cluster.kill(1);
        assert!(has_clock_tokens(&cluster));
    });
}

#[test]
fn clock_tokens_need_no_choice_and_are_kept_despite_the_counter_setting() {
    run(async {
        let mut cluster = Cluster::start(1).await;
        job(&cluster, "a").await;
        cluster.kill(1);
        assert!(has_clock_tokens(&cluster));
        restore(&cluster, 1, &[&old_data_dir_flag(&cluster, 1), "--tokens=counter"]).expect("restored");
        cluster.spawn(1);
        job(&cluster, "a").await;
        cluster.kill(1);
        assert!(has_clock_tokens(&cluster));
    });
}

#[test]
fn the_configured_backup_file_is_a_source_for_its_own_cluster() {
    run(async {
        let mut cluster = Cluster::start(3).await;
        let mut other = Cluster::start(1).await;
        job(&cluster, "a").await;
        catch_up(&cluster, 2).await;
        cluster.terminate(2);
        job(&cluster, "b").await;
        let flag = format!("--backup-file={}", backup(&cluster, cluster.primary().await).await.1);
        let text = restore_elsewhere(&[&old_data_dir_flag(&cluster, 2), &flag]).expect("restored");
        assert_contains_all(&text, &["restored from the backup-file", "restored: 2;"]);
        job(&other, "c").await;
        other.terminate(1);
        assert_contains_all(
            &restore_elsewhere(&[&old_data_dir_flag(&other, 1), &flag]).expect("restored"),
            &["is left out", "restored: 1;"],
        );
    });
}

#[test]
fn an_interrupted_restore_resumes_from_the_files_it_moved_aside() {
    run(async {
        let mut cluster = Cluster::start(1).await;
        job(&cluster, "a").await;
        cluster.terminate(1);
        let source = old_data_dir_flag(&cluster, 1);
        restore(&cluster, 1, &[&source]).expect("restored");
        remove_files(&cluster.data_dir(1));
        assert_contains_all(
            &restore(&cluster, 1, &[&source]).expect_err("it had ended"),
            &["contains no member data", "before-restore-"],
        );
        fs::create_dir(cluster.data_dir(1).join("restoring")).expect("created");
        assert_contains_all(&restore(&cluster, 1, &[&source]).expect("restored"), &["was interrupted", "restored: 1;"]);
    });
}

#[test]
fn a_store_that_cannot_be_opened_is_refused_with_advice_for_a_restore() {
    run(async {
        let mut cluster = Cluster::start(1).await;
        job(&cluster, "a").await;
        cluster.terminate(1);
        // Each copy of the control record has the member's address.
        while damage(&cluster.data_dir(1), cluster.endpoints[0].to_string().as_bytes()) > 0 {}
        assert_contains_all(
            &restore_elsewhere(&[&old_data_dir_flag(&cluster, 1)]).expect_err("no control record"),
            &["keep this directory"],
        );
    });
}

#[test]
fn a_directory_of_the_first_version_is_a_source() {
    let dir = crate::cluster::directory();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../contrib/package-tests/data-7230c01.tar.xz");
    assert!(Command::new("tar").args(["xf", archive, "-C"]).arg(dir.path()).status().expect("tar runs").success());
    let source = format!("--old-data-dir={}/plumeria", dir.path().display());
    let text = restore_elsewhere(&[&source, "--clock-tokens"]).expect("restored");
    assert_contains_all(&text, &["plumeria has the state at log position"]);
    assert!(!text.contains("damaged"), "{text}");
}

#[test]
fn the_help_says_that_the_wait_must_cover_the_lock_delay() {
    let help = String::from_utf8(output(&["restore", "--help"]).stdout).expect("text");
    assert_contains_all(&help.split_whitespace().collect::<Vec<_>>().join(" "), &["plus its lock delay"]);
}
