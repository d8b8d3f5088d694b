//! Callers compete for one lock while members, services and callers are killed and paused.
//!
//! Each `valid_ms` in a response is a promise, which the caller logs. It lasts until it expires or the caller sends a
//! release. No promise may last beyond the first response with a higher token. If a caller is killed or paused, its
//! last promise still counts until it expires.
//!
//! Some releases only arrive after the caller has acquired the lock again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use test_cluster::signal;
use ureq::Agent;

use super::caller::{Process, Service, agent, ask};
use crate::server::Server;

/// Duration of the test in seconds.
const SECONDS: &str = "HTTP_FAULT_SECONDS";
/// Environment variables that make this binary act as a caller.
const URL: &str = "HTTP_CALLER_URL";
const FILE: &str = "HTTP_CALLER_FILE";
/// A caller's lease in ms.
const LEASE_MS: u64 = 1000;
/// Number of concurrent callers.
const CALLERS: usize = 4;

/// A line in a caller's log. Times are in ns on the system's monotonic clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Line {
    Promise(Promise),
    /// The caller stops relying on all earlier promises.
    GivesUp {
        at: u64,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Promise {
    token: u64,
    session: String,
    received: u64,
    until: u64,
}

fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec).expect("it is positive")
}

/// A caller's session.
struct Session<'a> {
    agent: &'a Agent,
    url: &'a str,
    log: &'a File,
    id: String,
    sequence: u64,
}

impl Session<'_> {
    fn write(&mut self, line: &Line) {
        let line = serde_json::to_string(line).expect("plain data") + "\n";
        self.log.write_all(line.as_bytes()).expect("written");
    }

    /// Sends a request with this sequence number, and logs the promise in its response. Returns whether there was one,
    /// or `None` if the session has ended.
    fn send(&mut self, method: &str, path: &str, sequence: u64) -> Option<bool> {
        let sent = now();
        let sequence = sequence.to_string();
        let headers = [("Lock-Session", self.id.as_str()), ("Lock-Sequence", &sequence)];
        let (_, answer) =
            ask(self.agent, self.url, method, path, &headers, "").ok().filter(|(code, _)| *code != 410)?;
        let received = now();
        let Some(lock) = answer["locks"].get(0).or(answer["held"].get(0)) else { return Some(false) };
        let [token, valid_ms] = ["token", "valid_ms"].map(|key| lock[key].as_u64().expect("a number"));
        let until = sent + valid_ms * 1_000_000;
        self.write(&Line::Promise(Promise { token, session: self.id.clone(), received, until }));
        Some(true)
    }

    fn ask(&mut self, method: &str, path: &str) -> Option<bool> {
        self.sequence += 1;
        self.send(method, path, self.sequence)
    }

    /// Gives up the lock. Returns the sequence number for the release.
    fn give_up(&mut self) -> u64 {
        self.write(&Line::GivesUp { at: now() });
        self.sequence += 1;
        self.sequence
    }

    /// Acquires, renews and releases the lock. Returns `None` if the session has ended.
    fn use_lock(&mut self, random: &mut StdRng) -> Option<()> {
        let acquire = "/v1/locks?name=busy&wait=2s";
        let release = "/v1/locks?name=busy";
        let mut is_held = self.ask("POST", acquire)?;
        if is_held && random.random_ratio(1, 4) {
            let late = self.give_up();
            is_held = self.ask("POST", acquire)?;
            self.send("DELETE", release, late)?;
        }
        for _ in 0..random.random_range(1..5) {
            if is_held {
                std::thread::sleep(Duration::from_millis(random.random_range(0..100)));
                is_held = self.ask("PUT", "/v1/session")?;
            }
        }
        let number = self.give_up();
        self.send("DELETE", release, number).map(drop)
    }
}

/// A caller's main function, which runs until it is killed.
#[test]
fn the_caller_of_the_other_test() {
    let (Ok(url), Ok(file)) = (std::env::var(URL), std::env::var(FILE)) else { return };
    let number: u64 = file.rsplit('/').next().and_then(|name| name.parse().ok()).expect("the caller's number");
    let mut random = StdRng::seed_from_u64(test_size::seed() ^ number);
    let agent = agent();
    let log = File::create(file).expect("created");
    loop {
        let body = format!(r#"{{"lease_ms": {LEASE_MS}}}"#);
        let Ok((201, opened)) = ask(&agent, &url, "POST", "/v1/session", &[], &body) else {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        };
        let id = opened["session"].as_str().expect("an id").to_owned();
        let mut session = Session { agent: &agent, url: &url, log: &log, id, sequence: 0 };
        while session.use_lock(&mut random).is_some() {}
        session.give_up();
    }
}

/// For each token, the time of its first response and the end of its last promise.
fn grants(directory: &Path) -> BTreeMap<u64, Promise> {
    let mut grants: BTreeMap<u64, Promise> = BTreeMap::new();
    for file in fs::read_dir(directory).expect("listed") {
        let text = fs::read_to_string(file.expect("an entry").path()).expect("text");
        let mut given_up = u64::MAX;
        // A killed caller may leave half a line.
        for line in text.lines().rev().filter_map(|line| serde_json::from_str(line).ok()) {
            match line {
                Line::GivesUp { at } => given_up = at,
                Line::Promise(promise) => {
                    let promise = Promise { until: promise.until.min(given_up), ..promise };
                    let grant = grants.entry(promise.token).or_insert_with(|| promise.clone());
                    assert_eq!(grant.session, promise.session, "token {} belongs to two sessions", promise.token);
                    grant.received = grant.received.min(promise.received);
                    grant.until = grant.until.max(promise.until);
                }
            }
        }
    }
    grants
}

fn caller(service: &Service, directory: &Path, number: usize) -> Process {
    let mut program = Command::new(std::env::current_exe().expect("it runs"));
    program.args(["--exact", "http::faults::the_caller_of_the_other_test"]);
    program.env(URL, &service.url).env(FILE, directory.join(number.to_string()));
    Process(program.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts"))
}

#[test]
fn two_callers_never_hold_one_lock_while_services_callers_and_members_are_killed_and_paused() {
    if std::env::var_os(URL).is_some() {
        return;
    }
    let mut server = Server::start_members(3);
    let seconds = std::env::var(SECONDS).map_or(10, |seconds| seconds.parse().expect("seconds"));
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let lease = ["--lease", "2s"];
    let mut services = [(); 2].map(|()| Service::start_with(&server.endpoint, "127.0.0.1:0", &lease));
    let mut started = 0;
    let mut start = |service: &Service| {
        started += 1;
        caller(service, directory.path(), started)
    };
    let mut callers: Vec<Process> = (0..CALLERS).map(|number| start(&services[number % 2])).collect();
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut faults = 0;
    let mut random = StdRng::seed_from_u64(test_size::seed());
    while Instant::now() < end {
        std::thread::sleep(Duration::from_millis(random.random_range(100..1200)));
        let pause = Duration::from_millis(random.random_range(50..3000));
        let which = random.random_range(0..CALLERS);
        let member = random.random_range(0..3);
        faults += 1;
        let paused = match random.random_range(0..6) {
            0 => {
                let service = &mut services[which % 2];
                drop(service.process.0.kill());
                drop(service.process.0.wait());
                let address = service.url.trim_start_matches("http://").to_owned();
                *service = Service::start_with(&server.endpoint, &address, &lease);
                continue;
            }
            1 => {
                callers[which] = start(&services[which % 2]);
                continue;
            }
            2 => {
                server.kill(member);
                server.restart(member);
                continue;
            }
            3 => services[which % 2].process.0.id(),
            4 => callers[which].0.id(),
            _ => server.cluster.pid(member + 1),
        };
        signal(paused, Signal::STOP);
        std::thread::sleep(pause);
        signal(paused, Signal::CONT);
    }
    drop(callers);
    let all = grants(directory.path());
    let mut longest: Option<&Promise> = None;
    for next in all.values() {
        if let Some(before) = longest {
            assert!(before.until <= next.received, "a promise was broken: {before:?} and {next:?}");
        }
        longest = longest.filter(|before| before.until > next.until).or(Some(next));
    }
    println!("{} grants, {faults} faults in {seconds} s", all.len());
    assert!(all.len() as u64 > seconds / 2, "only {} grants", all.len());
}
