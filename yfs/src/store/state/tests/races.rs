//! Random races between mounts, the lock service and the network.
//!
//! Each mount appends lines to random files the way a real mount does: it acquires the file's lock, reads the file
//! under each new lock, and keeps its records in a log until it has to write them. Commits are delayed and duplicated.
//! Mounts crash, or only appear to be dead and then continue. The lock service keeps a dead mount's locks until it is
//! removed from the store, and an operator sometimes takes a lock by force. A mount that has lost its session replays
//! its log in the next one.
//!
//! At the end, each file must contain exactly the lines that were appended to it, in order. The only lines that may be
//! missing are a crashed mount's last ones, across all files, and exactly those that a mount has reported as lost.

use std::collections::{BTreeMap, BTreeSet};

use rand_pcg::Pcg64Mcg;
use rand_pcg::rand_core::{Rng, SeedableRng};
use test_size::short_or_long;

use super::*;

const FILES: u64 = 3;
const MOUNTS: usize = 3;
const STEPS: usize = 400;
/// How many of the most recent commits can be delayed or duplicated.
const LATE_MAX: usize = 8;

/// A line in a file: the run that appended it, and its index among that run's lines. A host's run ends with a crash or
/// a loss.
type Line = (u64, u8);

#[derive(Default)]
struct Host {
    mount: Option<MountId>,
    session: u64,
    /// Files whose lock the mount believes it holds, with the token and the cached lines.
    cached: BTreeMap<Ino, (Token, Vec<Line>)>,
    /// Records that the store has not confirmed, with their lines.
    log: Vec<(Record, Line)>,
    /// Whether the records come from an earlier session.
    is_replaying: bool,
    run: u64,
    lines: u8,
    /// Number of records that the store has confirmed.
    confirmed_records: u64,
}

/// A bug injected around the store, to prove that the final check can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// Y2: only changes count as using a lock, and reads do not.
    ForgetsReaders,
    /// Y13: a removed mount's last executed record counts as not executed.
    ReplaysTwice,
}

struct World {
    bug: Option<Bug>,
    random: Pcg64Mcg,
    script: Script,
    hosts: Vec<Host>,
    /// The host that takes the next step.
    active_host: usize,
    /// Each lock's actual holder: the host and its session.
    locks: BTreeMap<Ino, (usize, u64)>,
    next_token: Token,
    next_session: u64,
    /// Commits that may arrive late or be delivered again.
    network: Vec<Command>,
    /// All of each file's lines, in the order in which they were appended.
    history: BTreeMap<Ino, Vec<Line>>,
    /// Runs whose last lines may be missing.
    crashed: BTreeSet<u64>,
    /// Lines that were reported as lost.
    lost: BTreeSet<Line>,
    /// The newest token under which each file was read.
    claimed: BTreeMap<Ino, Token>,
    /// Number of records that were confirmed after a replay.
    replayed_records: usize,
    /// Whether a replay stopped at a record that had no conflict.
    has_needless_loss: bool,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut script = Script::with_replays();
        let creator = script.join(1);
        let files = (0..FILES).map(|file| Ino(2 + file));
        let create = |ino| record(&[(ino, 1)], vec![Change::Create(ino, file(1))]);
        script.commit(creator, 1, files.map(create).collect()).expect("created");
        World {
            bug,
            random: Pcg64Mcg::seed_from_u64(seed),
            script,
            hosts: (0..MOUNTS).map(|_| Host::default()).collect(),
            active_host: 0,
            locks: BTreeMap::new(),
            next_token: 1,
            next_session: 1,
            network: Vec::new(),
            history: BTreeMap::new(),
            crashed: BTreeSet::new(),
            lost: BTreeSet::new(),
            claimed: BTreeMap::new(),
            replayed_records: 0,
            has_needless_loss: false,
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.random.next_u64() % limit as u64) as usize
    }

    fn step(&mut self) {
        // A host takes several steps in a row, so that it writes its log several times under one lock.
        if self.below(6) == 0 {
            self.active_host = self.below(MOUNTS);
        }
        let host = self.active_host;
        let ino = Ino(2 + self.below(FILES as usize) as u64);
        if self.hosts[host].mount.is_none() {
            return self.join(host);
        }
        match self.below(40) {
            0 => self.crash(host),
            1 | 12 => self.recover(self.hosts[host].session),
            2 => drop(self.locks.remove(&ino)),
            3..8 => self.flush(host),
            13 | 14 => drop(self.send_some(host)),
            8..12 if !self.network.is_empty() => {
                let late = self.below(self.network.len().min(LATE_MAX));
                let command = self.network[self.network.len() - 1 - late].clone();
                drop(self.script.run(&command));
            }
            _ if self.hosts[host].is_replaying => self.send_and_confirm(host),
            _ => self.append(host, ino),
        }
    }

    fn join(&mut self, host: usize) {
        self.next_session += 1;
        let mount = self.script.join(self.next_session);
        self.hosts[host] = Host { mount: Some(mount), session: self.next_session, run: mount.0, ..Host::default() };
    }

    /// Appends a line if the host gets the lock.
    fn append(&mut self, host: usize, ino: Ino) {
        if !self.hosts[host].cached.contains_key(&ino) && !self.acquire(host, ino) {
            return;
        }
        let state = &mut self.hosts[host];
        state.lines += 1;
        let line = (state.run, state.lines);
        let (token, lines) = state.cached.get_mut(&ino).expect("it was acquired");
        lines.push(line);
        let text: Vec<u8> = lines.iter().flat_map(|(mount, line)| [*mount as u8, *line]).collect();
        let clear = Change::Clear { ino, from: 0, to: u64::MAX };
        let changed = Time { seconds: self.history.values().map(Vec::len).sum::<usize>() as i64 + 1, nanoseconds: 0 };
        let update = Change::Update(ino, Inode { changed_at: changed, ..file(1) });
        state.log.push((record(&[(ino, *token)], vec![clear, write(ino, &text), update]), line));
        self.history.entry(ino).or_default().push(line);
    }

    /// Returns false if the host has lost its mount, or if the lock belongs to a dead mount.
    fn acquire(&mut self, host: usize, ino: Ino) -> bool {
        if let Some((holder, session)) = self.locks.get(&ino).copied() {
            if self.hosts[holder].session != session || self.hosts[holder].mount.is_none() {
                return false;
            }
            // The holder writes its log before it gives up the lock.
            while self.hosts[holder].session == session && !self.hosts[holder].log.is_empty() {
                self.send_and_confirm(holder);
            }
            self.hosts[holder].cached.remove(&ino);
        }
        let Host { mount: Some(mount), session, is_replaying: false, .. } = self.hosts[host] else { return false };
        self.next_token += 1;
        let token = self.next_token;
        self.locks.insert(ino, (host, session));
        let locks = if self.bug == Some(Bug::ForgetsReaders) { Vec::new() } else { vec![(ino, token)] };
        if self.script.run(&Command::Claim { mount, locks }).is_err() {
            self.resume(host, false);
            return false;
        }
        self.claimed.insert(ino, token);
        let lines = self.script.data(ino).chunks(2).map(|line| (u64::from(line[0]), line[1])).collect();
        self.hosts[host].cached.insert(ino, (token, lines));
        true
    }

    fn flush(&mut self, host: usize) {
        while !self.hosts[host].log.is_empty() {
            self.send_and_confirm(host);
        }
    }

    /// Sends the first few records in the log. Returns how many, and the response.
    fn send_some(&mut self, host: usize) -> Option<(usize, Result<Done, Denial>)> {
        let count = 1 + self.below(6);
        let state = &self.hosts[host];
        let mount = state.mount?;
        if state.log.is_empty() {
            return None;
        }
        let number = state.confirmed_records + 1;
        let records: Vec<Record> = state.log.iter().take(count).map(|(record, _)| record.clone()).collect();
        let count = records.len();
        let command = if state.is_replaying {
            Command::Replay { mount, number, records }
        } else {
            Command::Commit { mount, number, records }
        };
        self.network.push(command.clone());
        Some((count, self.script.run(&command)))
    }

    fn send_and_confirm(&mut self, host: usize) {
        let sent = self.send_some(host);
        let state = &mut self.hosts[host];
        match sent {
            Some((count, Ok(_))) => {
                state.log.drain(..count);
                state.confirmed_records += count as u64;
                self.replayed_records += if state.is_replaying { count } else { 0 };
                state.is_replaying &= !state.log.is_empty();
            }
            Some((_, Err(denial))) => {
                let is_refused = state.is_replaying && denial != Denial::Fenced;
                self.resume(host, is_refused);
            }
            None => {}
        }
    }

    /// Crashes the host. Its last commit may still be in flight.
    fn crash(&mut self, host: usize) {
        let Host { mount, session, log, confirmed_records: written, run, .. } = std::mem::take(&mut self.hosts[host]);
        let records = log.into_iter().map(|(record, _)| record).collect();
        self.network.extend(mount.map(|mount| Command::Commit { mount, number: written + 1, records }));
        self.crashed.insert(run);
        self.recover(session);
    }

    /// The host notices that its session has ended, and opens the next one.
    fn resume(&mut self, host: usize, is_refused: bool) {
        let Host { mount, session, mut log, confirmed_records: written, run, lines, .. } =
            std::mem::take(&mut self.hosts[host]);
        self.recover(session);
        self.join(host);
        let executed = self.script.run(&Command::CountExecuted(mount.expect("it had a mount")));
        let Ok(Done::Executed(Some(mut executed))) = executed else { panic!("{executed:?}") };
        if self.bug == Some(Bug::ReplaysTwice) {
            executed = executed.saturating_sub(1);
        }
        log.drain(..(executed.saturating_sub(written) as usize).min(log.len()));
        if is_refused {
            let has_conflict = |(ino, token): &(Ino, Token)| self.claimed[ino] > *token;
            self.has_needless_loss |= log.first().is_some_and(|(record, _)| !record.locks.iter().any(has_conflict));
            self.lost.extend(log.into_iter().map(|(_, line)| line));
        } else {
            let state = &mut self.hosts[host];
            state.is_replaying = !log.is_empty();
            state.log = log;
            state.run = run;
            state.lines = lines;
        }
    }

    /// Removes the mount from the store, then frees its locks. A live host notices this on its next request.
    fn recover(&mut self, session: u64) {
        self.script.run(&Command::Remove { lock_cluster: LOCKS, session }).expect("removed");
        self.locks.retain(|_, (_, holder)| *holder != session);
    }

    /// Checks the files at the end. Returns the number of replayed records.
    fn check(mut self) -> Result<usize, String> {
        for host in 0..MOUNTS {
            self.flush(host);
        }
        let files = self.history.keys().copied().collect::<Vec<_>>();
        let present: BTreeMap<Ino, Vec<Line>> = files
            .into_iter()
            .map(|ino| (ino, self.script.data(ino).chunks(2).map(|line| (u64::from(line[0]), line[1])).collect()))
            .collect();
        let all: BTreeSet<Line> = present.values().flatten().copied().collect();
        for (ino, history) in &self.history {
            let expected: Vec<Line> = history.iter().filter(|line| all.contains(line)).copied().collect();
            if present[ino] != expected {
                return Err(format!("inode {ino} has {:?}, expected {expected:?}", present[ino]));
            }
        }
        for (mount, line) in self.history.values().flatten() {
            let is_missing = !all.contains(&(*mount, *line));
            let has_later = all.range((*mount, *line)..=(*mount, u8::MAX)).next().is_some();
            let is_reported = self.lost.contains(&(*mount, *line));
            if is_missing && (has_later || !is_reported && !self.crashed.contains(mount)) {
                return Err(format!("line {line} of run {mount} is missing"));
            }
            if is_reported && !is_missing {
                return Err(format!("line {line} of run {mount} was executed, replayed and reported as lost"));
            }
        }
        if self.has_needless_loss {
            Err("a record without a conflict was lost".into())
        } else {
            Ok(self.replayed_records)
        }
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    let mut world = World::new(seed, bug);
    for _ in 0..STEPS {
        world.step();
    }
    world.check().map_err(|problem| format!("seed {seed}: {problem}"))
}

#[test]
fn no_line_is_lost_or_overwritten() {
    let replayed: usize = (0..short_or_long(200, 2000)).map(|seed| run(seed, None).expect("the files are right")).sum();
    assert!(replayed > 200, "{replayed}");
}

#[test]
fn injected_bugs_are_caught() {
    for bug in [Bug::ForgetsReaders, Bug::ReplaysTwice] {
        let is_noticed = (0..2000).any(|seed| run(seed, Some(bug)).is_err());
        assert!(is_noticed, "{bug:?}");
    }
}
