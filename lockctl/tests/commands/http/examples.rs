//! Runs the session examples in `lockctl/http/examples` in each situation that their users will run into.
//!
//! Each example takes a number of steps, and appends a line to `backup.log` in each step.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use test_size::short_or_long;

use super::caller::{Process, Service, agent};
use super::is_installed;
use crate::program::{exit_of, signal, until};
use crate::server::Server;

/// The command for the shell example. A child of the command writes the log.
const WORK: &str = r#"(for _ in $(seq "$1"); do echo "$LOCK_TOKEN" >> backup.log || exit; sleep 0.1; done) & wait $!"#;
/// More steps than any test waits for.
const ENDLESS: &str = "1200";

fn source(file: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("http/examples").join(file).display().to_string()
}

struct Example {
    command: Vec<String>,
    dir: TempDir,
    service: Service,
    /// The proxy that the environment variables point to. It never responds.
    proxy: TcpListener,
    server: Server,
}

impl Example {
    fn new(command: &[&str]) -> Example {
        let server = Server::start();
        let service = Service::start(&server.endpoint);
        until("the service is connected", || service.ask("GET", "/v1/locks", &[], "").0 == 200);
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let proxy = TcpListener::bind("127.0.0.1:0").expect("a free port");
        proxy.set_nonblocking(true).expect("set");
        Example { command: command.iter().map(|word| (*word).to_owned()).collect(), dir, service, proxy, server }
    }

    fn build(self, command: &[&str]) -> Example {
        let status = Command::new(command[0]).args(&command[1..]).current_dir(self.dir.path()).status();
        assert!(status.expect("it runs").success(), "{command:?}");
        self
    }

    fn log(&self) -> PathBuf {
        self.dir.path().join("backup.log")
    }

    fn steps_done(&self) -> usize {
        fs::read_to_string(self.log()).unwrap_or_default().lines().count()
    }

    /// Starts the example, and returns it along with its token if it acquires the lock.
    fn start(&self, steps: &str) -> (Process, Option<u64>) {
        let proxy = format!("http://{}", self.proxy.local_addr().expect("an address"));
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).arg(steps).current_dir(self.dir.path()).env("LOCK_URL", &self.service.url);
        command.envs(["http_proxy", "HTTP_PROXY", "all_proxy"].map(|name| (name, &proxy)));
        command.env_remove("no_proxy").env_remove("NO_PROXY");
        let log = fs::File::create(self.dir.path().join("stderr")).expect("created");
        let mut process = Process(command.stdout(Stdio::piped()).stderr(log).spawn().expect("it starts"));
        // A JVM can be slow to start. Each of the example's requests has a timeout, so this wait is bounded.
        let line = BufReader::new(process.0.stdout.take().expect("it is piped")).lines().next().and_then(Result::ok);
        let token = line.map(|line| line.trim_start_matches("I hold backup with token ").parse().expect("a token"));
        (process, token)
    }

    /// Waits for the example to exit. Its stderr must contain `reason`, or be empty on success.
    fn assert_exits(&self, mut process: Process, reason: Option<&str>) {
        let exit = exit_of(&mut process.0).expect("it ends by itself");
        let stderr = fs::read_to_string(self.dir.path().join("stderr")).expect("text");
        assert_eq!(exit == 0, reason.is_none(), "{stderr}");
        assert!(reason.map_or(stderr.is_empty(), |reason| stderr.contains(reason)), "{stderr}");
    }

    /// The metrics line that counts expired sessions.
    fn expired_sessions_metric(&self) -> String {
        let mut answer = agent().get(format!("{}/metrics", self.service.url)).call().expect("an answer");
        let page = answer.body_mut().read_to_string().expect("text");
        page.lines().find(|line| line.starts_with("plumeria_http_sessions_expired_total")).expect("a sample").into()
    }

    /// The lock must become free, and not because a lease expired.
    fn assert_released(&self, expired_before: &str) {
        let session = self.service.open("next", 60_000);
        assert_eq!(self.service.of(&session, "POST", "/v1/locks?name=backup&wait=50s").0, 200);
        assert_eq!(self.expired_sessions_metric(), expired_before);
        self.service.of(&session, "DELETE", "/v1/session");
    }

    fn works_with_rising_tokens_and_bypasses_the_proxy(&self) {
        let expired = self.expired_sessions_metric();
        let tokens = [(); 2].map(|()| {
            let (process, token) = self.start("2");
            self.assert_exits(process, None);
            token
        });
        assert!(tokens[0] < tokens[1] && self.steps_done() == 4, "{tokens:?}");
        assert_eq!(self.proxy.accept().map(drop).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
        self.assert_released(&expired);
    }

    fn does_no_work_while_the_lock_is_in_use(&self) {
        let session = self.service.open("other", 600_000);
        let before = self.steps_done();
        self.service.acquire(&session, "backup");
        let (process, token) = self.start("2");
        self.assert_exits(process, Some("409"));
        assert_eq!((token, self.steps_done()), (None, before));
        assert_eq!(self.service.of(&session, "DELETE", "/v1/session").1, json!({ "lost": [] }));
    }

    /// `lose` takes the lock away from the example, and returns once another client holds it.
    fn stops_before_the_lock_passes_on(&self, lose: impl FnOnce(u64)) {
        let before = self.steps_done();
        let (process, token) = self.start(ENDLESS);
        until("it works", || self.steps_done() > before);
        lose(token.expect("it holds the lock"));
        let done = self.steps_done();
        self.assert_exits(process, Some("the lock is lost"));
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!(self.steps_done(), done, "it worked without the lock");
    }

    fn releases_the_lock_if_its_work_fails(&self) {
        let expired = self.expired_sessions_metric();
        fs::remove_file(self.log()).and_then(|()| fs::create_dir(self.log())).expect("replaced");
        let (process, token) = self.start("2");
        assert!(token.is_some());
        self.assert_exits(process, Some("backup.log"));
        self.assert_released(&expired);
        fs::remove_dir(self.log()).expect("removed");
    }

    fn assert_safe(&self) {
        let take_over = |service: &Service| {
            let session = service.open("next", 60_000);
            until("the lock passes on", || service.of(&session, "POST", "/v1/locks?name=backup&wait=50s").0 == 200);
            service.of(&session, "DELETE", "/v1/session");
        };
        self.works_with_rising_tokens_and_bypasses_the_proxy();
        self.does_no_work_while_the_lock_is_in_use();
        self.stops_before_the_lock_passes_on(|token| {
            self.service.force("backup", token);
            take_over(&self.service);
        });
        self.releases_the_lock_if_its_work_fails();
        // This part comes last, because the service rejects callers until it has a new session with the cluster.
        if short_or_long(false, true) {
            self.stops_before_the_lock_passes_on(|_| {
                signal(&self.service.process.0, Signal::STOP);
                take_over(&Service::start(&self.server.endpoint));
                signal(&self.service.process.0, Signal::CONT);
            });
        }
    }
}

#[test]
fn the_shell_example_is_safe_to_copy() {
    if is_installed("curl") && is_installed("setsid") {
        Example::new(&["sh", &source("with-lock.sh"), "sh", "-c", WORK, "work"]).assert_safe();
    }
}

#[test]
fn the_java_example_is_safe_to_copy() {
    if is_installed("javac") {
        let compile = ["javac", "-Xlint:all", "-Werror", "-d", ".", &source("Backup.java")];
        Example::new(&["java", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", ".", "Backup"])
            .build(&compile)
            .assert_safe();
    }
}
