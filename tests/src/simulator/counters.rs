//! Counts how often each rare branch is reached, because a branch that a suite never reaches is untested.

use std::collections::BTreeMap;

use lock_protocol::{Command, Query};
use lock_server::machine::Op;
use rsm::{Message, Record};

use super::variants::{name_of, names};

/// Branches that a suite of a few hundred seeds must reach.
const MUST_BE_REACHED: &[&str] = &[
    "acquires given up",
    "acquires refused by a quota",
    "acquires that came after their cancel",
    "answers ok",
    "answers unknown",
    "append mismatches",
    "calls to clients that failed",
    "cancels that met their grant",
    "changes asked for that would leave too few",
    "changes of members refused",
    "changes told to watchers",
    "claims refused",
    "clock jumps",
    "clock jumps of clients",
    "connections broken",
    "control records lost in a crash",
    "crash images in part",
    "crashes",
    "crashes before founding ended",
    "crashes between parts of a snapshot",
    "crashes in the midst of a flush",
    "damage found by a scrub",
    "damage that cost nothing",
    "damaged logs",
    "damaged stores given up",
    "deaths of clients",
    "entries lost in a crash",
    "entries on pages",
    "expiries",
    "failovers",
    "failovers of slow clusters",
    "failovers that promote",
    "fetches of a reporter's log",
    "flushes repeated",
    "founded",
    "grants asked for again",
    "grants ended by force",
    "grants ended by force at once",
    "grants to waiters",
    "guards downgraded",
    "guards found dead by their users",
    "guards from tickets",
    "hand-overs asked of a serving primary",
    "hand-overs of locks",
    "healed runs",
    "incarnations lost",
    "jobs skipped",
    "jobs started after a change of the schedule",
    "jobs started once",
    "joins",
    "learners promoted",
    "leases postponed by a long tick",
    "leases resumed",
    "leases suspended",
    "limits reached",
    "lists of waits",
    "locks claimed by a waiting session",
    "locks had from the cache",
    "locks reported as in use",
    "locks retained for a lock delay",
    "locks retained for a recovery",
    "logs repaired by others",
    "long pauses",
    "lost notices of grants",
    "machines of clients stood still",
    "machines put to sleep",
    "marks deleted by name",
    "marks deleted by prefix",
    "marks refused by a quota",
    "mass expiries",
    "members added",
    "members removed",
    "members replaced",
    "members restored by their guard",
    "members that learned of their removal",
    "members that no guard restored",
    "memories lost",
    "openings from the index",
    "opens repeated",
    "outcomes recorded",
    "outcomes refused",
    "packets held back and delivered",
    "parked locks ended by force",
    "parked locks expired",
    "pauses",
    "pauses of clients",
    "paxos refusals",
    "permits asked for again",
    "permits given up",
    "permits granted to waiters",
    "permits taken by force",
    "planned stops",
    "power failures",
    "pre-vote agreements",
    "pre-vote refusals",
    "promises that outlived their guard",
    "promotions",
    "queued acquires asked for again",
    "raises by a clock beyond the limit",
    "raises by a slow clock",
    "raises of the tokens",
    "recoveries assigned",
    "recoveries assigned to the next that joined",
    "recoveries begun",
    "recoveries cut short",
    "recoveries ended",
    "recoveries of a bare majority",
    "recoveries passed on to another",
    "reports of those whose turn it was not",
    "reservations ended by force",
    "reservations ended while borrowed",
    "reservations expired",
    "reservations extended",
    "reservations freed after their end",
    "reservations freed during a waiting take",
    "reservations of locks",
    "reservations of locks after a wait",
    "reservations of permits",
    "reservations of permits after a wait",
    "reservations taken again",
    "reservations taken over",
    "reserved locks returned by a release",
    "reserved locks returned by the end of a session",
    "revokes derived by a new primary",
    "revokes repeated",
    "rolling restarts",
    "sessions attached again",
    "sessions closed or abandoned",
    "sessions evicted at once",
    "sessions evicted until their lease ends",
    "sessions lost",
    "sessions on a shared connection",
    "sessions refused by a quota",
    "sets given up",
    "sets granted at once",
    "sets granted to waiters",
    "sets held",
    "skipped entries read",
    "snapshot chunks",
    "snapshot installs",
    "snapshot installs that keep a suffix",
    "snapshots",
    "snapshots begun in parts",
    "snapshots overtaken by ops",
    "snapshots without room",
    "states read by watchers",
    "step-downs",
    "stops in good order",
    "stores that failed",
    "suspended guards lost",
    "suspended guards valid again",
    "torn tails",
    "truncations",
    "uncertain tails",
    "upgrades granted",
    "upgrades had from the cache",
    "upgrades refused",
    "upgrades refused by the cache",
    "values published",
    "values refused by a quota",
    "view changes",
    "views decided and never served",
    "volatile restarts",
    "waits withdrawn",
    "watches that missed changes",
    "withdrawals that met their grant",
    "writes stopped by their token",
];

/// Hit counts by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters(BTreeMap<&'static str, u64>);

impl Counters {
    pub(crate) fn hit(&mut self, name: &'static str) {
        self.add(name, 1);
    }

    pub(crate) fn add(&mut self, name: &'static str, times: u64) {
        if times > 0 {
            *self.0.entry(name).or_default() += times;
        }
    }

    /// Counts a committed op, and its command or query, under the names of their variants.
    pub(crate) fn count_op(&mut self, op: &Op) {
        self.hit(name_of(op));
        match op {
            Op::Request { request, .. } | Op::RequestWithin { request, .. } => self.hit(name_of(&request.command)),
            Op::Read(query) => self.hit(name_of(query)),
            _ => {}
        }
    }

    /// Counts a sent message if it marks a rare branch.
    pub(crate) fn count_message(&mut self, message: &Message) {
        self.hit(match message {
            Message::Mismatch { .. } => "append mismatches",
            Message::Unmatched { .. } => "fetches that had to step back",
            Message::Fetch { .. } => "fetches of a reporter's log",
            Message::StepDown { .. } => "step-downs",
            Message::PreVoteAnswer { ready: true, yes: true, .. } => "pre-vote agreements of a ready newcomer",
            Message::PreVoteAnswer { yes: true, .. } => "pre-vote agreements",
            Message::PreVoteAnswer { yes: false, .. } => "pre-vote refusals",
            Message::Paxos(paxos::Message::Refused { .. }) => "paxos refusals",
            Message::Join { .. } => "joins",
            Message::JoinRefused { .. } => "joins refused",
            Message::Chunk { .. } => "snapshot chunks",
            Message::Diverged { .. } => "divergence reported",
            _ => return,
        });
    }

    /// Counts a record that became durable.
    pub(crate) fn count_record(&mut self, record: &Record) {
        self.hit(match record {
            Record::TruncateAfter { .. } => "truncations",
            Record::SnapshotPart { offset: 0, .. } => "snapshots begun in parts",
            Record::SnapshotPart { .. } => "parts of snapshots between the first and the last",
            Record::Snapshot { .. } => "snapshots",
            Record::Install { keep_suffix: true, .. } => "snapshot installs that keep a suffix",
            Record::Install { .. } => "snapshot installs",
            Record::Repair { .. } => "entries stored again",
            Record::Release { .. } => "prefixes released without a new snapshot",
            Record::Control(_) | Record::Append(_) | Record::Reserve { .. } => return,
        });
    }

    /// The hit count for this name.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Adds another run's counters.
    pub fn merge(&mut self, other: &Counters) {
        for (name, times) in &other.0 {
            self.add(name, *times);
        }
    }

    /// All counters, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(name, times)| (*name, *times))
    }

    /// The rare branches, ops, commands and queries that were never hit.
    pub fn missed(&self) -> Vec<&'static str> {
        MUST_BE_REACHED.iter().copied().filter(|name| self.get(name) == 0).chain(self.missed_ops()).collect()
    }

    /// The ops, commands and queries that were never executed.
    pub fn missed_ops(&self) -> Vec<&'static str> {
        let all = [names::<Op>(), names::<Command>(), names::<Query>()].concat();
        all.into_iter().filter(|name| self.get(name) == 0).collect()
    }
}
