//! Callers that compete for one lock while members, services and callers are killed and paused.
//!
//! Each caller logs the periods in which it relies on the lock, by the rules of `docs/http.md`. The
//! periods of two grants must not overlap, and they must be in the order of the fencing tokens. If
//! a caller is killed or paused, its last period still counts to its end.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::caller::{Process, Service, agent, ask};
use crate::program::signal;
use crate::server::Server;

/// Duration of the test in seconds.
const SECONDS: &str = "HTTP_FAULT_SECONDS";
/// Variables that make this program a caller.
const URL: &str = "HTTP_CALLER_URL";
const FILE: &str = "HTTP_CALLER_FILE";
/// Lease of a caller, ms.
const LEASE_MS: u64 = 1000;
/// Callers at the same time.
const CALLERS: usize = 4;

/// A period in which a caller relies on the lock, in ns of the system's monotonic clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Reliance {
    token: u64,
    session: String,
    from: u64,
    until: u64,
}

fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec).expect("it is positive")
}

/// The program of a caller. It runs until it is killed.
#[test]
fn the_caller_of_the_other_test() {
    let (Ok(url), Ok(file)) = (std::env::var(URL), std::env::var(FILE)) else { return };
    let agent = agent();
    let try_ask = |method: &str, path: &str, headers: &[(&str, &str)], body: &str| {
        ask(&agent, &url, method, path, headers, body).ok()
    };
    let mut log = File::create(file).expect("created");
    let mut write = |reliance: &Reliance| {
        let line = serde_json::to_string(reliance).expect("plain data") + "\n";
        log.write_all(line.as_bytes()).expect("written");
    };
    loop {
        let body = format!(r#"{{"lease_ms": {LEASE_MS}}}"#);
        let opened = try_ask("POST", "/v1/session", &[], &body);
        let Some((201, opened)) = opened else { continue };
        let session = opened["session"].as_str().expect("an id").to_owned();
        let headers = [("Lock-Session", session.as_str())];
        while let Some((status @ (200 | 409 | 503), answer)) =
            try_ask("POST", "/v1/locks?name=busy&wait=2s", &headers, "")
        {
            let Some(token) = answer["locks"][0]["token"].as_u64().filter(|_| status == 200) else { continue };
            // The wait for the lock may have been long, so each use begins with a renewal.
            for _ in 0..rand::random_range(1..5) {
                let sent = now();
                let Some((200, locks)) = try_ask("PUT", "/v1/session", &headers, "") else { break };
                let Some(held) = locks["held"].get(0) else { break };
                assert_eq!(held["token"], token, "a session has one grant at a time");
                let valid_ms = held["valid_ms"].as_u64().expect("a time");
                let until = sent + valid_ms * 1_000_000;
                let from = now();
                if from >= until {
                    break;
                }
                write(&Reliance { token, session: session.clone(), from, until });
                std::thread::sleep(Duration::from_millis(rand::random_range(0..100)));
            }
            // From here on the caller does not rely on the lock.
            write(&Reliance { token, session: session.clone(), from: u64::MAX, until: now() });
            if !matches!(try_ask("DELETE", "/v1/locks?name=busy", &headers, ""), Some((200 | 410, _))) {
                break;
            }
        }
    }
}

/// The period of each grant, by token.
fn reliances(folder: &Path) -> BTreeMap<u64, Reliance> {
    let mut all: BTreeMap<u64, Reliance> = BTreeMap::new();
    for file in fs::read_dir(folder).expect("listed") {
        let text = fs::read_to_string(file.expect("an entry").path()).expect("text");
        // A killed caller may leave half a line.
        for next in text.lines().filter_map(|line| serde_json::from_str::<Reliance>(line).ok()) {
            let known = all.entry(next.token).or_insert_with(|| next.clone());
            assert_eq!(known.session, next.session, "token {} belongs to two sessions", next.token);
            if next.from == u64::MAX {
                known.until = known.until.min(next.until);
            } else {
                (known.from, known.until) = (known.from.min(next.from), next.until.max(known.until));
            }
        }
    }
    all.retain(|_, reliance| reliance.from != u64::MAX);
    all
}

fn caller(service: &Service, folder: &Path, number: usize) -> Process {
    let mut program = Command::new(std::env::current_exe().expect("it runs"));
    program.args(["--exact", "http::faults::the_caller_of_the_other_test"]);
    program.env(URL, &service.url).env(FILE, folder.join(number.to_string()));
    Process(program.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts"))
}

#[test]
fn two_callers_never_hold_one_lock_while_services_callers_and_members_are_killed_and_paused() {
    if std::env::var_os(URL).is_some() {
        return;
    }
    let mut server = Server::start_members(3);
    let seconds = std::env::var(SECONDS).map_or(10, |seconds| seconds.parse().expect("seconds"));
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let lease = ["--lease", "2s"];
    let mut services = [(); 2].map(|()| Service::start_with(&server.endpoint, "127.0.0.1:0", &lease));
    let mut started = 0;
    let mut start = |service: &Service| {
        started += 1;
        caller(service, folder.path(), started)
    };
    let mut callers: Vec<Process> = (0..CALLERS).map(|number| start(&services[number % 2])).collect();
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut faults = 0;
    while Instant::now() < end {
        std::thread::sleep(Duration::from_millis(rand::random_range(100..1200)));
        let pause = Duration::from_millis(rand::random_range(50..3000));
        let (which, member) = (rand::random_range(0..CALLERS), rand::random_range(0..3));
        faults += 1;
        let paused = match rand::random_range(0..6) {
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
            3 => &services[which % 2].process.0,
            4 => &callers[which].0,
            _ => &server.members[member],
        };
        signal(paused, Signal::STOP);
        std::thread::sleep(pause);
        signal(paused, Signal::CONT);
    }
    drop(callers);
    let all = reliances(folder.path());
    let mut before: Option<&Reliance> = None;
    for next in all.values() {
        if let Some(before) = before {
            assert!(before.until <= next.from, "two callers relied on the lock: {before:?} and {next:?}");
        }
        before = Some(next);
    }
    println!("{} grants, {faults} faults in {seconds} s", all.len());
    assert!(all.len() as u64 > seconds / 2, "only {} grants", all.len());
}
