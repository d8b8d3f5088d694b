//! Backs up a cluster of real processes, and restores it as a new cluster.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use lock_client::{AcquireError, BackupHeader, LockClient, MemberChange, Mode, change_members, fetch_backup};
use plumeria_tests::lab::{Cluster, ExpectedView, StopSignal, run_test, views};
use tokio::time::{Instant, sleep, timeout};

/// The lease of all the old cluster's clients, which the new cluster waits out.
const LEASE: Duration = Duration::from_secs(3);
/// Deadline for everything that must happen, long enough even for a slow, busy machine.
const DEADLINE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);
/// This exceeds the number of µs since 1970 until the year 2065.
const FLOOR: u64 = 3_000_000_000_000_000;

fn server() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_lock-server-under-test"))
}

async fn connect(endpoints: &[String], name: &str) -> LockClient {
    let builder = LockClient::builder(endpoints.iter().cloned()).name(name).lease(LEASE);
    builder.connect_timeout(DEADLINE).connect().await.expect("a session")
}

/// Saves a member's state.
async fn save(endpoint: &str, dir: &Path) -> PathBuf {
    let path = dir.join("backup");
    fetch_backup(endpoint, None, || File::create(&path)).await.expect("a backup");
    path
}

/// Runs the server binary to completion.
fn run(arguments: &[&str]) -> Output {
    Command::new(server()).args(arguments).env("RUST_LOG", "off").output().expect("it runs")
}

/// Runs `restore` for this member of the cluster.
fn restore(cluster: &Cluster, id: u64, file: &Path, others: &[&str]) -> Output {
    let list: Vec<String> = cluster.places().keys().map(|id| format!("{id}={}", cluster.endpoint(*id))).collect();
    let file = file.display().to_string();
    let id = id.to_string();
    let list = list.join(",");
    let data_dir = cluster.disk(id.parse().expect("a number")).join("data").display().to_string();
    let plain = ["restore", &file, "--id", &id, "--cluster", &list, "--data-dir", &data_dir, "--allow-volatile"];
    run(&[&plain[..], &["--no-add-members"], others].concat())
}

/// The error line printed by a command that failed.
fn error_line(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(2) && output.stdout.is_empty(), "{output:?}");
    let line = stderr.strip_suffix('\n').expect("a line");
    assert!(line.starts_with("lock-server: ") && !line.contains('\n'), "{stderr}");
    line.to_owned()
}

/// Adds a member to the restored cluster, whichever member is the primary.
async fn add(cluster: &Cluster, id: u64) {
    let began = Instant::now();
    let change = MemberChange::Add { member: id, address: cluster.endpoint(id), witness: false };
    while began.elapsed() < DEADLINE {
        for endpoint in cluster.endpoints() {
            if let Ok(Ok(_)) = change_members(&endpoint, None, change.clone()).await {
                return;
            }
        }
        sleep(POLL).await;
    }
    panic!("member {id} is not added");
}

fn in_sync(members: impl IntoIterator<Item = u64>) -> ExpectedView {
    views(1..=99, members)
}

#[test]
fn after_a_restore_tokens_are_greater_and_no_lock_is_granted_before_the_longest_lease_ends() {
    run_test(async {
        let dir = tempfile::tempdir()?;
        let mut old = Cluster::start(server(), 3)?;
        old.agree(&in_sync([1, 2, 3])).await?;
        let client = connect(&old.endpoints(), "before").await;
        let held = client.acquire("orders/1", Mode::Exclusive).await.expect("free");
        let file = save(&old.endpoint(2), dir.path()).await;
        let later = client.acquire("orders/2", Mode::Exclusive).await.expect("free");
        let tokens = [held.token(), later.token()];
        for id in 1..=3 {
            old.stop(id, StopSignal::Kill).await?;
        }
        let stopped = Instant::now();

        let mut new = Cluster::new(server(), Cluster::loopback(3)?)?;
        let old_dir = old.disk(1).join("data").display().to_string();
        let lease = format!("{}s", LEASE.as_secs());
        let restored = restore(
            &new,
            1,
            &file,
            &["--max-lease", &lease, "--old-data-dir", &old_dir, "--token-floor", &FLOOR.to_string()],
        );
        assert!(restored.status.success(), "{restored:?}");
        let text = String::from_utf8_lossy(&restored.stdout).into_owned();
        assert!(text.contains(&format!("lockctl members add 2 {}", new.endpoint(2))), "{text}");
        // All members start with the same list.
        (1..=3).try_for_each(|id| new.launch(id))?;
        for id in [2, 3] {
            add(&new, id).await;
            new.set_listed(1..=id);
        }
        new.agree(&in_sync([1, 2, 3])).await?;

        let client = connect(&new.endpoints(), "after").await;
        assert!(stopped.elapsed() >= LEASE, "a session within {:?}", stopped.elapsed());
        assert!(!held.is_valid() && !later.is_valid(), "what was held before is not believed any more");
        for name in ["orders/1", "orders/2", "orders/3"] {
            let guard = client.acquire(name, Mode::Exclusive).await.expect("free");
            assert!(tokens.iter().all(|before| guard.token() > *before), "{name}: {} after {tokens:?}", guard.token());
            assert!((FLOOR + 1..1 << 53).contains(&guard.token().0), "{name}: {}", guard.token());
        }
        // The restored member is not the only one that has the state.
        new.stop(1, StopSignal::Kill).await?;
        let guard =
            timeout(DEADLINE, client.acquire("orders/4", Mode::Exclusive)).await.expect("in time").expect("free");
        assert!(guard.token().0 > FLOOR);
        Ok(())
    });
}

#[test]
fn a_client_of_the_old_cluster_learns_from_the_new_one_that_its_session_is_lost() {
    run_test(async {
        let dir = tempfile::tempdir()?;
        let mut cluster = Cluster::start(server(), 1)?;
        cluster.agree(&in_sync([1])).await?;
        let client = connect(&cluster.endpoints(), "before").await;
        let guard = client.acquire("orders/1", Mode::Exclusive).await.expect("free");
        let file = save(&cluster.endpoint(1), dir.path()).await;
        cluster.stop(1, StopSignal::Kill).await?;
        cluster.wipe(1)?;
        // The new cluster reuses the old one's addresses.
        let restored = restore(&cluster, 1, &file, &["--max-lease", "3s"]);
        assert!(restored.status.success(), "{restored:?}");
        cluster.launch(1)?;
        timeout(DEADLINE, guard.lost()).await.expect("in time");
        let began = Instant::now();
        while !matches!(client.acquire_timeout("orders/1", Mode::Exclusive, POLL).await, Err(AcquireError::SessionLost))
        {
            assert!(began.elapsed() < DEADLINE, "the loss is not reported");
        }
        let again = connect(&cluster.endpoints(), "after").await;
        let taken_us = BackupHeader::read(&std::fs::read(&file)?).expect("whole").0.taken_us;
        let token = again.acquire("orders/1", Mode::Exclusive).await.expect("free").token();
        assert!(token > guard.token() && token.0 > taken_us, "{token}: below the time, which no cluster's ops reach");
        Ok(())
    });
}

#[test]
fn a_backup_lists_held_locks_and_a_damaged_one_is_rejected_with_a_one_line_error() {
    run_test(async {
        let dir = tempfile::tempdir()?;
        let mut cluster = Cluster::start(server(), 1)?;
        cluster.agree(&in_sync([1])).await?;
        let client = connect(&cluster.endpoints(), "indexer-7").await;
        let held = client.acquire("orders/1", Mode::Exclusive).await.expect("free");
        let _other = client.acquire("parts/1", Mode::Shared).await.expect("free");
        let file = save(&cluster.endpoint(1), dir.path()).await;
        let shown = run(&["show", &file.display().to_string(), "orders/"]);
        let text = String::from_utf8_lossy(&shown.stdout).into_owned();
        let line = format!("orders/1  exclusive  token {}  indexer-7", held.token());
        assert!(shown.status.success() && text.contains(&line) && text.contains("2 locks"), "{text}");
        assert!(!text.contains("parts/1"), "{text}");
        let piped = Command::new(server()).args(["show", "-", "orders/"]).stdin(File::open(&file)?).output()?;
        assert_eq!(String::from_utf8_lossy(&piped.stdout), text);

        let good = std::fs::read(&file)?;
        let in_use =
            restore(&cluster, 1, &file, &["--old-data-dir", &cluster.disk(1).join("data").display().to_string()]);
        assert!(error_line(&in_use).contains("is in use"), "the old cluster runs: {in_use:?}");
        cluster.stop(1, StopSignal::Kill).await?;
        assert!(error_line(&restore(&cluster, 1, &file, &[])).contains("is not empty"), "its store is there");
        cluster.wipe(1)?;
        let mut damaged = good.clone();
        let last = damaged.len() - 1;
        damaged[last] ^= 1;
        let newer = [b"PLUMBAK\x03", &good[8..]].concat();
        let cases = [
            (&damaged[..], "damaged: the state's checksum is wrong"),
            (&good[..last], "the backup is incomplete"),
            (b"id = 1\n", "not a backup of a Plumeria cluster"),
            (&newer, "use a newer version"),
        ];
        for (bytes, expected) in cases {
            std::fs::write(&file, bytes)?;
            for refused in [restore(&cluster, 1, &file, &[]), run(&["show", &file.display().to_string()])] {
                assert!(error_line(&refused).contains(expected), "wanted: {expected}\n{refused:?}");
            }
        }
        std::fs::write(&file, &good)?;
        let floor = ["--token-floor", "9007199254740992"];
        assert!(error_line(&restore(&cluster, 1, &file, &floor)).contains("--token-floor"));
        assert!(!cluster.disk(1).join("data").exists(), "nothing was made");
        Ok(())
    });
}
