//! Random races between mounts, the lock service and the network.
//!
//! Each mount appends lines to random files, as the real mount does: it needs the lock of the file,
//! reads the file under a new lock, and keeps its records in a log until it has to write them.
//! Commits are delivered late and twice. Mounts crash, or only seem to be dead and continue. The
//! lock service keeps the locks of a dead mount until it is removed from the store. An operator
//! sometimes takes a lock by force.
//!
//! At the end, each file must have exactly the lines that were appended to it, in the order of the
//! appends. Only the last lines of a dead mount may be missing, over all files.

use std::collections::{BTreeMap, BTreeSet};

use rand_pcg::Pcg64Mcg;
use rand_pcg::rand_core::{Rng, SeedableRng};
use test_size::short_or_long;

use super::*;
use crate::mutant::{self, Mutant};

const FILES: u64 = 3;
const MOUNTS: usize = 3;
const STEPS: usize = 400;
/// How many of the last commits can be delivered late or twice.
const LATE_MAX: usize = 8;

/// A line of a file: the mount that appended it, and its number among the mount's lines.
type Line = (u64, u8);

#[derive(Default)]
struct Host {
    mount: Option<MountId>,
    session: u64,
    /// Files whose lock the mount believes that it has, with the token and the cached lines.
    cached: BTreeMap<Ino, (Token, Vec<Line>)>,
    /// Records that were not sent yet.
    log: Vec<Record>,
    lines: u8,
    /// Number of records that were sent.
    written: u64,
}

struct World {
    random: Pcg64Mcg,
    script: Script,
    hosts: Vec<Host>,
    /// The host that makes the next step.
    active: usize,
    /// The real holders: the host and its session.
    locks: BTreeMap<Ino, (usize, u64)>,
    next_token: Token,
    next_session: u64,
    /// Commits that may arrive again or later.
    network: Vec<Command>,
    /// All lines of each file in the order in which they were appended.
    history: BTreeMap<Ino, Vec<Line>>,
    /// Mounts whose last lines may be missing.
    dead: BTreeSet<u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut script = Script::default();
        let creator = script.join(1);
        let files = (0..FILES).map(|file| Ino(2 + file));
        let create = |ino| record(&[(ino, 1)], vec![Change::Create(ino, file(1))]);
        script.commit(creator, 1, files.map(create).collect()).expect("created");
        World {
            random: Pcg64Mcg::seed_from_u64(seed),
            script,
            hosts: (0..MOUNTS).map(|_| Host::default()).collect(),
            active: 0,
            locks: BTreeMap::new(),
            next_token: 1,
            next_session: 1,
            network: Vec::new(),
            history: BTreeMap::new(),
            dead: BTreeSet::new(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.random.next_u64() % limit as u64) as usize
    }

    fn step(&mut self) {
        // A host makes several steps in a row, so that it writes its log several times under one lock.
        if self.below(6) == 0 {
            self.active = self.below(MOUNTS);
        }
        let host = self.active;
        let ino = Ino(2 + self.below(FILES as usize) as u64);
        if self.hosts[host].mount.is_none() {
            return self.join(host);
        }
        match self.below(40) {
            0 => self.crash(host),
            1 => self.expire(host),
            2 => drop(self.locks.remove(&ino)),
            3..8 => self.flush(host),
            8..12 if !self.network.is_empty() => {
                let late = self.below(self.network.len().min(LATE_MAX));
                let command = self.network[self.network.len() - 1 - late].clone();
                drop(self.script.run(&command));
            }
            _ => self.append(host, ino),
        }
    }

    fn join(&mut self, host: usize) {
        self.next_session += 1;
        let mount = self.script.join(self.next_session);
        self.hosts[host] = Host { mount: Some(mount), session: self.next_session, ..Host::default() };
    }

    /// Appends a line if the host gets the lock.
    fn append(&mut self, host: usize, ino: Ino) {
        if !self.hosts[host].cached.contains_key(&ino) && !self.acquire(host, ino) {
            return;
        }
        let state = &mut self.hosts[host];
        let Some(mount) = state.mount else { return };
        state.lines += 1;
        let line = (mount.0, state.lines);
        let (token, lines) = state.cached.get_mut(&ino).expect("it was acquired");
        lines.push(line);
        let text: Vec<u8> = lines.iter().flat_map(|(mount, line)| [*mount as u8, *line]).collect();
        let clear = Change::Clear { ino, from: 0, to: u64::MAX };
        state.log.push(record(&[(ino, *token)], vec![clear, write(ino, &text)]));
        self.history.entry(ino).or_default().push(line);
    }

    /// Returns false if the host has lost its mount, or if the lock belongs to a dead mount.
    fn acquire(&mut self, host: usize, ino: Ino) -> bool {
        if let Some((holder, session)) = self.locks.get(&ino).copied() {
            if self.hosts[holder].session != session || self.hosts[holder].mount.is_none() {
                return false;
            }
            // The holder writes its log before it gives up the lock.
            self.flush(holder);
            self.hosts[holder].cached.remove(&ino);
        }
        let Host { mount: Some(mount), session, .. } = self.hosts[host] else { return false };
        self.next_token += 1;
        let token = self.next_token;
        self.locks.insert(ino, (host, session));
        if self.script.run(&Command::Claim { mount, locks: vec![(ino, token)] }).is_err() {
            self.lose(host);
            return false;
        }
        let lines = self.script.data(ino).chunks(2).map(|line| (u64::from(line[0]), line[1])).collect();
        self.hosts[host].cached.insert(ino, (token, lines));
        true
    }

    fn flush(&mut self, host: usize) {
        let state = &mut self.hosts[host];
        let Some(mount) = state.mount.filter(|_| !state.log.is_empty()) else { return };
        let records = std::mem::take(&mut state.log);
        let commit = Command::Commit { mount, number: state.written + 1, records: records.clone() };
        state.written += records.len() as u64;
        self.network.push(commit.clone());
        if self.script.run(&commit).is_err() {
            self.lose(host);
        }
    }

    /// The host crashes. Its last commit may be under way.
    fn crash(&mut self, host: usize) {
        let state = &mut self.hosts[host];
        let Some(mount) = state.mount else { return };
        if !state.log.is_empty() {
            let records = std::mem::take(&mut state.log);
            let last = Command::Commit { mount, number: state.written + 1, records };
            if self.below(2) == 0 {
                drop(self.script.run(&last));
            }
            self.network.push(last);
        }
        self.lose(host);
    }

    /// The lease ends although the host is alive. Another mount recovers it, and the host notices
    /// that at its next request.
    fn expire(&mut self, host: usize) {
        let session = self.hosts[host].session;
        self.recover(session);
        self.dead.extend(self.hosts[host].mount.map(|mount| mount.0));
    }

    fn lose(&mut self, host: usize) {
        let lost = std::mem::take(&mut self.hosts[host]);
        self.dead.extend(lost.mount.map(|mount| mount.0));
        self.recover(lost.session);
    }

    /// Removes the mount from the store, then frees its locks.
    fn recover(&mut self, session: u64) {
        self.script.run(&Command::Remove { locks: LOCKS, session }).expect("removed");
        self.locks.retain(|_, (_, holder)| *holder != session);
    }

    /// Checks the files at the end.
    fn check(mut self) -> Result<(), String> {
        (0..MOUNTS).for_each(|host| self.flush(host));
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
            if is_missing && (has_later || !self.dead.contains(mount)) {
                return Err(format!("line {line} of mount {mount} is missing"));
            }
        }
        Ok(())
    }
}

fn run(seed: u64) -> Result<(), String> {
    let mut world = World::new(seed);
    (0..STEPS).for_each(|_| world.step());
    world.check().map_err(|problem| format!("seed {seed}: {problem}"))
}

#[test]
fn no_line_is_lost_or_overwritten() {
    (0..short_or_long(200, 2000)).for_each(|seed| run(seed).expect("the files are right"));
}

#[test]
fn known_bugs_are_noticed() {
    for bug in [Mutant::ExecutesTwice, Mutant::AcceptsOldLocks, Mutant::ForgetsReaders, Mutant::AcceptsRemoved] {
        let is_noticed = (0..2000).any(|seed| mutant::with(bug, || run(seed)).is_err());
        assert!(is_noticed, "{bug:?}");
    }
}
