//! Executes the commands of the conformance suite and of the fault campaign, which
//! tests/conformance/README.md describes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::Duration;

use plumeria::blocking::{Client, Guard, GuardSet};
use plumeria::listener::Event;
use plumeria::{Claim, Error, ErrorKind, Job, Lock, LockSet, Outcome, Period, Semaphore, Update};
use rustix::process::{Signal, getpid, kill_process};

/// Number of notices of a lost session.
static LOSSES: AtomicUsize = AtomicUsize::new(0);
/// What the listener has got.
static EVENTS: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Driver {
    client: Client,
    /// The outage grace of later uses.
    grace: Mutex<Duration>,
    /// The uses by the id of their command.
    acquisitions: Mutex<BTreeMap<String, Arc<Acquisition>>>,
    /// Passes commands to the blocks of `enter`, by their id.
    section_senders: Mutex<BTreeMap<String, mpsc::Sender<String>>>,
}

enum Acquisition {
    One(Guard),
    Set(GuardSet),
}

pub(crate) fn main() -> ExitCode {
    tracing_subscriber::fmt().with_env_filter("plumeria=info").with_ansi(false).with_writer(io::stderr).init();
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let grace = arguments.iter().find_map(|word| word.strip_prefix("grace_ms=")).map_or(Duration::ZERO, ms).into();
    let driver = match client(&arguments) {
        Ok(client) => {
            Arc::new(Driver { client, grace, acquisitions: Mutex::default(), section_senders: Mutex::default() })
        }
        Err(error) => {
            println!("0 invalid {error}");
            return ExitCode::from(2);
        }
    };
    for line in io::stdin().lines().map_while(Result::ok) {
        let driver = Arc::clone(&driver);
        std::thread::spawn(move || driver.serve(&line));
    }
    // Open commands must not answer any more.
    let _output = io::stdout().lock();
    driver.acquisitions().clear();
    drop(driver.client.close());
    std::process::exit(0)
}

fn client(arguments: &[String]) -> Result<Client, Error> {
    let [endpoints, name, lease_ms, settings @ ..] = arguments else {
        panic!("the arguments are ENDPOINTS NAME LEASE_MS [KEY=VALUE...]")
    };
    let mut builder = Client::builder().name(name).lease(ms(lease_ms));
    if endpoints != "-" {
        builder = builder.endpoints(endpoints.split(','));
    }
    for setting in settings {
        builder = match setting.split_once('=') {
            Some(("cache", cache)) => builder.cache(parsed(cache)),
            Some(("lock_delay_ms", delay)) => builder.lock_delay(ms(delay)),
            Some(("connect_timeout_ms", timeout)) => builder.connect_timeout(ms(timeout)),
            Some(("grace_ms", _)) => builder,
            Some(("listener", style)) => builder.listener(listener(style == "faulty")),
            Some(("hook", file)) => {
                let file = file.to_owned();
                builder.on_revoke_blocking(move |revocation| {
                    let line = format!("{}\n", revocation.name);
                    File::options().create(true).append(true).open(&file)?.write_all(line.as_bytes())
                })
            }
            _ => panic!("unknown setting '{setting}'"),
        };
    }
    builder.on_session_lost(|| _ = LOSSES.fetch_add(1, Ordering::Relaxed)).build_blocking()
}

fn listener(is_faulty: bool) -> impl Fn(&Event) {
    let calls = AtomicUsize::new(0);
    move |event| {
        assert!(!is_faulty || calls.fetch_add(1, Ordering::Relaxed) > 0, "a faulty listener");
        EVENTS.lock().expect("no panic").push(match event {
            Event::Use(it) => {
                let wait = it.wait.as_millis();
                let hold = it.hold.as_millis();
                format!("{}:{}:{}:{wait}:{hold}", it.kind.as_str(), it.name, it.outcome.as_str())
            }
            Event::State(change) => format!("state:{}", change.as_str()),
            _ => unreachable!(),
        });
        if is_faulty {
            std::thread::sleep(Duration::MAX);
        }
    }
}

impl Driver {
    fn serve(&self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [command, id, arguments @ ..] = words.as_slice() else { return };
        if let Some(block) = self.section_senders.lock().expect("no command panics").get(*id) {
            return drop(block.send((*command).to_owned()));
        }
        let answer = self.execute(command, id, arguments).unwrap_or_else(|error| Some(error_answer(&error)));
        if let Some(answer) = answer {
            println!("{id} {}", answer.trim_end());
        }
    }

    fn execute(&self, command: &str, id: &str, arguments: &[&str]) -> Result<Option<String>, Error> {
        let client = &self.client;
        let grace = *self.grace.lock().expect("no command panics");
        Ok(Some(match (command, arguments) {
            ("acquire", &[name, mode, timeout_ms]) => {
                let lock = if mode == "shared" { Lock::shared(name) } else { Lock::new(name) }.outage_grace(grace);
                self.keep(id, Acquisition::One(client.lock(with_timeout(lock, timeout_ms, Lock::timeout))?))
            }
            ("all", &[timeout_ms, ref names @ ..]) => {
                let set = LockSet::new(names.iter().copied()).outage_grace(grace);
                self.keep(id, Acquisition::Set(client.lock(with_timeout(set, timeout_ms, LockSet::timeout))?))
            }
            ("hold", &[name, max_hold_ms]) => self.keep(
                id,
                Acquisition::One(client.lock(Lock::new(name).max_hold(ms(max_hold_ms)).outage_grace(grace))?),
            ),
            ("permit", &[name, limit, weight, timeout_ms]) => {
                let semaphore = Semaphore::new(name, parsed(limit)).weight(parsed(weight)).outage_grace(grace);
                self.keep(id, Acquisition::One(client.lock(with_timeout(semaphore, timeout_ms, Semaphore::timeout))?))
            }
            ("valid" | "signal" | "confirm", []) => {
                let used = self.acquisitions().get(id).cloned();
                answer_guard_query(command, used.as_deref().map_or(&[], Acquisition::guards))
            }
            ("grace", &[grace_ms]) if grace_ms.starts_with('-') => "error a duration is never negative".to_owned(),
            ("grace", &[grace_ms]) => {
                *self.grace.lock().expect("no command panics") = ms(grace_ms);
                "set".to_owned()
            }
            ("release", []) => {
                let ended = self.acquisitions().remove(id);
                drop(ended);
                "released".to_owned()
            }
            ("finish", []) => {
                let ended = self.acquisitions().remove(id).and_then(Arc::into_inner);
                match ended {
                    Some(Acquisition::One(guard)) => guard.release()?,
                    Some(Acquisition::Set(guards)) => guards.release()?,
                    None => {}
                }
                "finished".to_owned()
            }
            ("transfer", &[within_ms]) => {
                let single = self
                    .acquisitions()
                    .extract_if(.., |key, used| key == id && matches!(**used, Acquisition::One(_)))
                    .next();
                let Some(Acquisition::One(guard)) = single.and_then(|(_, used)| Arc::into_inner(used)) else {
                    return Ok(Some("unsupported".to_owned()));
                };
                match guard.transfer(ms(within_ms)) {
                    Ok(ticket) => format!("ticket {ticket}"),
                    Err(error) => format!("{} (consumed)", error_answer(&error)),
                }
            }
            ("claim", &[hex]) => {
                let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
                let ticket: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
                self.keep(
                    id,
                    Acquisition::One(client.lock(Claim::new(String::from_utf8_lossy(&ticket)).outage_grace(grace))?),
                )
            }
            ("ticket", &[name, timeout_ms, ticket]) => {
                let lock = Lock::new(name).outage_grace(grace).ticket(ticket);
                let guard = client.lock(with_timeout(lock, timeout_ms, Claim::timeout))?;
                let is_claimed = guard.is_claimed();
                format!("{} {is_claimed}", self.keep(id, Acquisition::One(guard)))
            }
            ("cancel", &[ticket]) => format!("cancelled {}", client.cancel_ticket(ticket)?),
            ("once", &[name, period_ms]) => self.once(&Job::every(name, ms(period_ms)).outage_grace(grace))?,
            ("job", &[name, period_ms]) => {
                let job = Job::every(name, ms(period_ms)).retry(true).outage_grace(grace);
                let mut reports = None;
                let ended = client.run_once(&job, |guard| self.serve_section(id, guard).map(|it| reports = Some(it)));
                end_of_block(reports, ended.map(drop))?
            }
            ("use", &[name, count, reads]) => self.run_sections(name, count, reads == "token")?,
            ("last", &[name, count]) => {
                self.run_sections(name, count, false)?;
                kill_process(getpid(), Signal::KILL).expect("a process can kill itself");
                return Ok(None);
            }
            ("block", &[name, stop_ms]) => {
                let ended = client.with_lock(Lock::new(name).outage_grace(grace), |guard| {
                    println!("{id} entered");
                    guard.lost();
                    std::thread::sleep(ms(stop_ms));
                    println!("{id} left");
                });
                return ended.or_else(|error| error.loss().map(drop).ok_or(error)).map(|()| None);
            }
            ("enter", &[name, mode, timeout_ms, ref max_hold_ms @ ..]) => {
                let lock = if mode == "shared" { Lock::shared(name) } else { Lock::new(name) }.outage_grace(grace);
                let lock = with_timeout(lock, max_hold_ms.first().unwrap_or(&"-1"), Lock::max_hold);
                let lock = with_timeout(lock, timeout_ms, Lock::timeout);
                let mut reports = None;
                let ended = client.with_lock(lock, |guard| self.serve_section(id, guard).map(|it| reports = Some(it)));
                end_of_block(reports, ended.and_then(|stayed| stayed))?
            }
            ("late", _) => "unsupported".to_owned(),
            ("throw", &[name]) => {
                let block = || client.with_lock(name, |_| resume_unwind(Box::new(())));
                catch_unwind(AssertUnwindSafe(block)).unwrap_or_else(|_| Ok("thrown".to_owned()))?
            }
            ("watch", &[name, form]) => {
                let mut watch = if form == "prefix" { client.watch_prefix(name)? } else { client.watch(name)? };
                let Update::State(locks) = watch.next()? else { return Ok(Some("error no state".to_owned())) };
                let held = locks.iter().filter(|lock| !lock.holders.is_empty());
                format!("watching {}", held.map(|lock| lock.name.as_str()).collect::<Vec<_>>().join(" "))
            }
            ("state", []) => format!("state {} {}", client.state(), LOSSES.load(Ordering::Relaxed)),
            ("events", []) => format!("events {}", EVENTS.lock().expect("no panic").join(" ")),
            ("close", []) => client.close().map(|()| "closed".to_owned())?,
            _ => format!("error unknown command '{command}'"),
        }))
    }

    /// Executes the commands for a block until its release. Returns whether the answer reports its result.
    fn serve_section(&self, id: &str, guard: &Guard) -> Result<bool, Error> {
        let (sender, commands) = mpsc::channel();
        self.section_senders.lock().expect("no command panics").insert(id.to_owned(), sender);
        println!("{id} granted {}", guard.token());
        for command in commands {
            match command.as_str() {
                "valid" | "signal" | "confirm" => {
                    println!("{id} {}", answer_guard_query(&command, std::slice::from_ref(guard)))
                }
                "nest" => println!("{id} nested {}", self.client.with_lock(guard.name(), Guard::token)?),
                "transfer" => println!("{id} unsupported"),
                last => return Ok(last == "finish"),
            }
        }
        Ok(false)
    }

    fn acquisitions(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Acquisition>>> {
        self.acquisitions.lock().expect("no command panics")
    }

    fn keep(&self, id: &str, used: Acquisition) -> String {
        let numbers = used.guards().iter().flat_map(|guard| [Some(guard.token()), guard.slot().map(u64::from)]);
        let answer = numbers.flatten().fold("granted".to_owned(), |answer, number| format!("{answer} {number}"));
        self.acquisitions().insert(id.to_owned(), Arc::new(used));
        answer
    }

    fn run_sections(&self, name: &str, count: &str, reads_token: bool) -> Result<String, Error> {
        let mut tokens = Vec::new();
        for _ in 0..parsed::<u32>(count) {
            tokens.extend(self.client.with_lock(name, |guard| reads_token.then(|| guard.token().to_string()))?);
        }
        Ok(format!("used {}", tokens.join(" ")))
    }

    fn once(&self, job: &Job) -> Result<String, Error> {
        let mut period = None;
        let outcome: Result<Outcome<()>, Error> = self.client.run_once(job, |guard| {
            period = guard.period();
            Ok(())
        });
        // A run has started even if its lock was lost afterwards.
        match period.map(Period::from_ms) {
            Some(start_ms) => Ok(format!("started {start_ms}")),
            None => outcome.map(|_| "skipped".to_owned()),
        }
    }
}

impl Acquisition {
    fn guards(&self) -> &[Guard] {
        match self {
            Acquisition::One(guard) => std::slice::from_ref(guard),
            Acquisition::Set(guards) => guards,
        }
    }
}

/// Answers `valid`, `signal` or `confirm`. A use without guards has ended.
fn answer_guard_query(command: &str, guards: &[Guard]) -> String {
    let is_lost = || guards.is_empty() || guards.iter().any(|guard| guard.lost_within(Duration::ZERO).is_some());
    match command {
        "valid" => format!("valid {}", guards.iter().map(Guard::valid_for).min().unwrap_or_default().as_millis()),
        "signal" => format!("signal {}", is_lost()),
        _ if guards.is_empty() => "lost lost the use has ended".to_owned(),
        _ => guards
            .iter()
            .try_for_each(Guard::confirm)
            .map_or_else(|error| error_answer(&error), |()| "confirmed".to_owned()),
    }
}

/// The last answer of a block. `reports` is the result of [`Driver::serve_section`], or `None` if the block has not
/// run.
fn end_of_block(reports: Option<bool>, ended: Result<(), Error>) -> Result<String, Error> {
    let answer = match reports {
        None => ended.map(|()| "skipped"),
        Some(true) => ended.map(|()| "finished"),
        Some(false) => ended.or_else(|error| error.loss().map(drop).ok_or(error)).map(|()| "released"),
    };
    answer.map(str::to_owned)
}

fn error_answer(error: &Error) -> String {
    if let Some(ticket) = error.ticket() {
        return format!("unknown {ticket} {error} {error:?}");
    }
    let matches = [
        ("timeout", error.is_timeout()),
        ("unavailable", error.is_unavailable()),
        ("lost", error.kind() == ErrorKind::Lost),
        ("closed", error.kind() == ErrorKind::Closed),
    ];
    let kinds: Vec<&str> = matches.into_iter().filter_map(|(kind, is_match)| is_match.then_some(kind)).collect();
    match kinds.as_slice() {
        _ if error.is_in_use() => "timeout".to_owned(),
        _ if error.is_spent() => "spent".to_owned(),
        [] => format!("error {error}"),
        kinds => format!("lost {} {error}", kinds.join("+")),
    }
}

/// Applies a timeout, unless it is -1.
fn with_timeout<R>(request: R, timeout_ms: &str, timeout: fn(R, Duration) -> R) -> R {
    if timeout_ms == "-1" { request } else { timeout(request, ms(timeout_ms)) }
}

fn ms(word: &str) -> Duration {
    Duration::from_millis(parsed(word))
}

fn parsed<T: FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("'{word}' is not a valid argument"))
}
