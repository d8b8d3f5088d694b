//! A member whose disk is full.

use std::fs::{self, File};
use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::time::Duration;

use lock_protocol::MemberChange;

use crate::cluster::{Client, Cluster, call, context, dial, run};

const POLL: Duration = Duration::from_millis(20);
const DISK_BYTES: u64 = 32 << 20;

/// A member on a small file system in its own mount namespace. Dropping it kills the member.
struct SmallDisk(std::process::Child);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn a_preferred_member_with_a_full_disk_is_skipped_until_it_has_room() {
    let mut cluster = Cluster::stopped(3);
    let disk = cluster.disk(2);
    let on_small_disk = |program: &str| {
        let script = format!(r#"mount -t tmpfs -o size={DISK_BYTES} none "$0" && exec "$@""#);
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", &script]).arg(&disk).arg(program).stdout(Stdio::null());
        command
    };
    if !on_small_disk("true").status().is_ok_and(|status| status.success()) {
        return test_size::skip("it needs a mount namespace");
    }
    let mut member = on_small_disk(env!("CARGO_BIN_EXE_lock-server"));
    member.args(cluster.arguments(2)).args(["--allow-volatile", "--auto-init"]).env("RUST_LOG", "info,tarpc=warn");
    let member = SmallDisk(member.stderr(cluster.open_log(2).expect("a log")).spawn().expect("it starts"));
    for id in [1, 3] {
        cluster.spawn(id);
    }
    run(async {
        let client = Client::open(&cluster, Duration::from_secs(600)).await;
        let filler = format!("/proc/{}/root{}/filler", member.0.id(), disk.display());
        io::copy(&mut io::repeat(1).take(DISK_BYTES), &mut File::create(&filler).expect("created")).expect_err("full");
        crate::health::fill(&client).await;
        while !cluster.read_log(2).contains("no room for a snapshot") {
            tokio::time::sleep(POLL).await;
        }
        let line = member_1_handover_log(&mut cluster, "2,3").await;
        assert!(line.contains("successor=3"), "{line}");

        fs::remove_file(filler).expect("removed");
        let line = member_1_handover_log(&mut cluster, "2").await;
        assert!(line.contains("successor=2"), "{line}");
    });
}

/// Restarts member 1 with these preferred primaries, promotes it, and returns the log line for its handover.
async fn member_1_handover_log(cluster: &mut Cluster, preferred: &str) -> String {
    cluster.terminate(1);
    fs::remove_file(cluster.log(1)).expect("removed");
    cluster.extra_arguments[0] = vec![format!("--preferred-primaries={preferred}")];
    cluster.spawn(1);
    loop {
        if let Some(line) = cluster.read_log(1).lines().find(|line| line.contains("handing over, because")) {
            return line.to_owned();
        }
        let primary = cluster.primary().await;
        if primary != 1
            && let Ok(service) = dial(&cluster.endpoints[primary - 1]).await
        {
            drop(call(service.change_members(context(), MemberChange::Promote { member: 1 })).await);
        }
        tokio::time::sleep(POLL).await;
    }
}
