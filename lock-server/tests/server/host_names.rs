//! A member whose host name has several addresses.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use test_cluster::wait::until;
use test_cluster::{Launcher, Program};

use crate::cluster::{free_ports, run};

const LOOPBACK: &str = "::1 db-1\n127.0.0.1 db-1\n127.0.0.1 db-1\n127.0.0.2 db-1\n";

/// Runs a command in a mount namespace whose /etc/hosts holds the contents of the `HOSTS` variable.
fn with_own_hosts(words: &[&str]) -> Command {
    let script = r#"f=$(mktemp) && printf %s "$HOSTS" > "$f" && mount --bind "$f" /etc/hosts && rm "$f" && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]).args(words).stdin(Stdio::null());
    command.env("RESOLV_MULTI", "on").env_remove("RUST_LOG");
    command
}

/// The server, started through an additional wrapper command.
#[derive(Default)]
struct WithOwnHosts(&'static [&'static str]);

impl WithOwnHosts {
    fn is_possible(&self) -> bool {
        with_own_hosts(self.0).arg("true").status().is_ok_and(|status| status.success())
    }
}

impl Program for WithOwnHosts {
    fn command(&self, _: usize, arguments: &[String]) -> Command {
        let mut command = with_own_hosts(self.0);
        command.arg(env!("CARGO_BIN_EXE_lock-server")).args(arguments);
        command
    }

    fn files(&self) -> &Path {
        Path::new(env!("CARGO_TARGET_TMPDIR"))
    }
}

#[test]
fn a_member_listens_on_each_local_address_of_its_name_and_logs_them() {
    if TcpListener::bind("[::1]:0").is_err() || !WithOwnHosts(&[]).is_possible() {
        return test_size::skip("it needs IPv6 and a mount namespace");
    }
    run(async {
        let mut cluster = Launcher::<WithOwnHosts>::stopped(1);
        let ports = free_ports(3);
        for (flag, port) in ["listen", "forward-listen", "metrics-listen"].iter().zip(&ports) {
            cluster.extra_arguments[0].push(format!("--{flag}=db-1:{port}"));
        }
        cluster.environment.push(("HOSTS".into(), LOOPBACK.into()));
        cluster.spawn(1);
        until("the member serves", || cluster.read_log(1).contains("serving on")).await;
        let log = cluster.read_log(1);
        let at_port = |port| ["[::1]", "127.0.0.1", "127.0.0.2"].map(|host| format!("{host}:{port}"));
        let addresses: Vec<String> = ports.iter().flat_map(at_port).collect();
        for address in &addresses {
            TcpStream::connect(address).expect(address);
        }
        for address in &addresses {
            assert_eq!(log.matches(address).count(), 1, "{address} in {log}");
        }
    });
}

#[test]
fn a_member_skips_an_address_of_its_name_that_the_host_does_not_have() {
    let own_network = WithOwnHosts(&["unshare", "--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
    if !own_network.is_possible() {
        return test_size::skip("it needs ip, and namespaces for mounts and the network");
    }
    run(async {
        let mut cluster = Launcher::<WithOwnHosts>::stopped(1);
        cluster.program = own_network;
        cluster.environment.push(("HOSTS".into(), "192.0.2.1 db-1\n127.0.0.1 db-1\n".into()));
        cluster.extra_arguments[0].push("--listen=db-1:7101".into());
        cluster.spawn(1);
        until("the member serves", || cluster.read_log(1).contains("serving on")).await;
        assert!(cluster.read_log(1).contains("listening on 127.0.0.1:7101 for db-1:7101"));
    });
}
