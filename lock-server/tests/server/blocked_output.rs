//! Processes whose output or files cannot be written.

use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::cluster::metrics::{get, sample, watched};
use crate::cluster::{Client, DEADLINE, context, directory, lock_server, run, signal};

/// Kills its process when the test ends.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl KillOnDrop {
    async fn exit_code(&mut self) -> Option<i32> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.0.try_wait().expect("its parent may ask") {
                return status.code();
            }
            assert!(begun.elapsed() < DEADLINE, "the process does not end");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Returns a pipe whose next write blocks.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    rustix::io::ioctl_fionbio(&writer, true).expect("set");
    while writer.write(b"\n").is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).expect("set");
    (reader, writer)
}

#[test]
fn a_member_whose_stderr_is_full_serves_counts_dropped_lines_and_writes_its_last_line_later() {
    run(async {
        let (cluster, ports) = watched(1);
        let (reader, writer) = full_pipe();
        let member =
            lock_server().args(cluster.arguments(1)).arg("--auto-init").env("RUST_LOG", "trace").stderr(writer).spawn();
        let mut member = KillOnDrop(member.expect("it starts"));
        let mut client = Client::open(&cluster, Duration::from_secs(3600)).await;
        while sample(&get(ports[0], "/metrics").await.1, "plumeria_log_lines_dropped_total") == Some(0.0) {
            // Each call logs a line, and these calls need no flush.
            let calls = (0..200).map(|_| client.service.status(context()));
            futures::future::try_join_all(calls).await.expect("it answers");
        }
        client.acquire("a").await;
        signal(member.0.id(), Signal::TERM);
        let reading = std::thread::spawn(|| BufReader::new(reader).lines().map_while(Result::ok).collect::<Vec<_>>());
        assert_eq!(member.exit_code().await, Some(0));
        assert!(reading.join().expect("read").iter().any(|line| line.ends_with("stopping")));
    });
}

#[test]
fn a_member_that_cannot_start_exits_although_its_stderr_is_full() {
    run(async {
        let (cluster, ports) = watched(1);
        let _in_use = std::net::TcpListener::bind(("127.0.0.1", ports[0])).expect("a free port");
        let (_reader, writer) = full_pipe();
        let mut member = KillOnDrop(
            lock_server().args(cluster.arguments(1)).arg("--auto-init").stderr(writer).spawn().expect("it starts"),
        );
        assert_eq!(member.exit_code().await, Some(1));
    });
}

#[test]
fn certs_can_be_repeated_after_a_write_has_failed() {
    let dir = directory();
    let certs = |limit: &str| {
        let script = format!("trap '' XFSZ; ulimit -f {limit}; exec \"$0\" certs \"$1\" --member 1 --client me");
        let program = env!("CARGO_BIN_EXE_lock-server");
        Command::new("sh").args(["-c", &script, program]).arg(dir.path()).output().expect("it runs")
    };
    let count = || std::fs::read_dir(dir.path()).expect("a directory").count();
    assert_eq!((certs("0").status.code(), count()), (Some(2), 0));
    assert_eq!((certs("unlimited").status.code(), count()), (Some(0), 6));
}
