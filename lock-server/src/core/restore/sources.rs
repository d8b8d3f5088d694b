//! The sources of a restore, and the state that the new cluster takes from them.
//!
//! # Why it is right
//!
//! - *A log is executed to its end.* It does not say which entries are committed, and a client may have received an
//!   answer for any of them. An uncommitted entry is a request whose client got no answer, so it is allowed to take
//!   effect. Its grants end along with all sessions, and its mark can at worst keep a job from running.
//! - *Any of the cluster's logs can continue a state*, because two logs that share a viewstamp are identical up to it.
//!   A witness's entries therefore count, and so do entries beyond a damaged part that another source covers.
//! - *The highest viewstamp wins*, as in a view change (S4). That history contains everything that an earlier view
//!   committed.
//! - *A history that the winner contradicts still contributes its marks.* They were committed if a member reverted to
//!   an older copy of its store. A diverged member's history counts as contradicted, because a later snapshot would
//!   hide the contradiction. Other sources add no marks, because that would undo an operator's deletions.
//! - *The first source with a state determines the cluster.* Viewstamps from two clusters cannot be compared.
//! - *Every source counts towards the tokens and the wait*, because these can only grow.

use std::cmp::Reverse;
use std::time::Duration;

use lock_protocol::BackupHeader;
use rsm::{ClusterId, Entry, Kind, OldStore, Payload, Slot, StateMachine, View, Viewstamp};

use crate::core::machine::{Machine, Reply};
use crate::core::restore::tokens::KnownToken;

/// A backup or a data directory of the old cluster.
pub(crate) struct Source {
    /// Its path, for messages.
    pub(crate) name: String,
    pub(crate) cluster: Option<ClusterId>,
    state: Option<State>,
    /// Number and members of its last view, if known.
    members: Option<(u64, Vec<Slot>)>,
    /// Entries that do not follow from its own state.
    loose_entries: Vec<Entry>,
    pub(crate) token: KnownToken,
    /// What it is missing, for a warning.
    problem: Option<String>,
    /// Whether its member started with an empty directory and never received a state.
    is_new: bool,
    is_diverged: bool,
    is_backup: bool,
}

/// The lock table after an entry.
#[derive(Default)]
struct State {
    machine: Machine,
    /// Last entry of the snapshot.
    first: Viewstamp,
    last: Viewstamp,
    /// Last entry of each earlier view, from the snapshot's view on.
    view_ends: Vec<Viewstamp>,
}

/// What the new cluster takes from all sources.
pub(crate) struct Inheritance {
    pub(crate) machine: Machine,
    /// Index of the source with the newest state. `None` if no source has a state.
    pub(crate) newest: Option<usize>,
    /// The longest that any client known to a source can rely on a lock.
    pub(crate) longest_lease: Duration,
    /// Members of the cluster's latest view in any source. Empty if no source has one.
    pub(crate) members: Vec<Slot>,
    /// Whether that view is at least as recent as the newest state.
    pub(crate) knows_members: bool,
    /// Whether that view is only known from a backup.
    pub(crate) has_members_of_backup: bool,
    /// Members of the latest view of each other cluster among the sources.
    pub(crate) foreign_members: Vec<Vec<Slot>>,
    /// One line for each source that has a state of the cluster.
    pub(crate) report: String,
    pub(crate) warnings: Vec<String>,
}

impl Source {
    /// Builds a source from the parts of a backup file.
    pub(crate) fn backup(
        name: String,
        header: &BackupHeader,
        view: Option<View>,
        snapshot: &[u8],
    ) -> Result<Source, String> {
        let last = Viewstamp { view: header.view, op: header.op };
        let state = State::of(snapshot, last).map_err(|problem| format!("{name}: {problem}"))?;
        let at_us = Some(header.taken_us).filter(|taken_us| *taken_us > 0);
        let token = KnownToken { token: header.op.max(state.machine.applied_op()), at_us };
        let cluster = Some(ClusterId(header.cluster));
        Ok(Source {
            name,
            cluster,
            state: Some(state),
            members: view.map(|view| (view.number, view.slots)),
            loose_entries: Vec::new(),
            token,
            problem: None,
            is_new: false,
            is_diverged: false,
            is_backup: true,
        })
    }

    /// Builds a source from the store in a data directory, by executing its log on top of its snapshot up to the first
    /// gap.
    pub(crate) fn directory(name: String, old: OldStore) -> Result<Source, String> {
        let named = |problem: String| format!("{name}: {problem}");
        // A witness's snapshot is empty.
        let mut state = match old.stored.snapshot.as_ref().filter(|image| image.size_bytes() > 0) {
            Some(image) => State::of(&image.joined(), image.viewstamp).map_err(named)?,
            None => State::default(),
        };
        state.replay(&old.stored.entries).map_err(named)?;

        // An op's token is its position in the log plus an offset, which some ops raise. Entries that could not be
        // executed may have raised it too.
        let is_whole = state.last.op >= old.highest_op;
        let mut offset = state.machine.token_offset();
        if !is_whole {
            offset = offset.max(Machine::token_offset_in(&old.stored).map_err(named)?);
        }
        let token = KnownToken { token: old.highest_op.saturating_add(offset), at_us: None };

        // `lacks_memory` means that the log was kept in memory and is unavailable. Such a store only looks new.
        let is_new = !old.lacks_memory && old.highest_op == 0;
        let problem = describe_incomplete_store(&old, state.last.op);
        let members = old.stored.control.config.map(|config| (config.last.number, config.last.slots));

        // The entries after a gap may continue the state of another source.
        let mut loose_entries = old.stored.entries;
        loose_entries.retain(|entry| entry.viewstamp > state.last);

        let state = if state.last.op > 0 { Some(state) } else { None };
        Ok(Source {
            name,
            cluster: old.cluster,
            state,
            members,
            loose_entries,
            token,
            problem,
            is_new,
            is_diverged: old.is_diverged,
            is_backup: false,
        })
    }

    /// Drops everything except the member list.
    pub(crate) fn keep_only_members(self) -> Source {
        Source { state: None, token: KnownToken { token: 0, at_us: None }, ..self }
    }

    /// Drops the warning for a directory without a state. On a new disk, the member's own directory is expected to have
    /// none.
    pub(crate) fn allow_new(&mut self) {
        if self.is_new {
            self.problem = None;
        }
    }

    pub(crate) fn has_state(&self) -> bool {
        self.state.is_some()
    }

    /// Whether its member list contains exactly this entry.
    pub(crate) fn contains_slot(&self, slot: &Slot) -> bool {
        self.members.as_ref().is_some_and(|(_, slots)| slots.contains(slot))
    }

    /// Whether this source belongs to the cluster being restored, which is that of the first of `others` with a state,
    /// or else of the first data directory that records a cluster.
    pub(crate) fn is_same_cluster(&self, others: &[Source]) -> bool {
        let first = others.iter().find(|source| source.has_state());
        let first = first.or_else(|| others.iter().find(|source| source.cluster.is_some() && !source.is_backup));
        first.is_some_and(|first| first.cluster == self.cluster)
    }

    /// Refuses to replace this directory with a cluster that does not continue it.
    pub(crate) fn check_replacement(&self, all: &[Source]) -> Result<(), String> {
        let name = &self.name;
        match all.iter().find(|source| source.state.is_some()) {
            None => Err(format!(
                "{name} {}; restore on a host whose replica has survived, or pass a backup file; to start with no \
                 data instead, empty the directory and leave out --old-data-dir",
                self.problem.as_deref().unwrap_or("has no state")
            )),
            Some(first) if self.state.is_some() && first.cluster != self.cluster => Err(format!(
                "{name} belongs to a different cluster than {0}; to restore the directory's cluster, leave out {0}; \
                 to restore the other one, move the directory away and pass its new path",
                first.name
            )),
            Some(_) => Ok(()),
        }
    }
}

/// Describes what a store is missing, given that its log could be executed up to `executed_op`. Returns `None` if it is
/// complete.
fn describe_incomplete_store(old: &OldStore, executed_op: u64) -> Option<String> {
    if old.lacks_memory {
        return Some(
            "has no state, because its member kept the state in memory; in ring mode, check --memory-dir".into(),
        );
    }
    if old.highest_op == 0 {
        return Some("has no state, because its member started with an empty directory".into());
    }

    let risk = "may lack marks (records of job runs) and the highest fencing token; check which jobs have run, and \
         verify this host's clock or pass --token-floor";
    if executed_op < old.highest_op {
        let slot = old.stored.control.config.as_ref().and_then(|config| config.last.slot(old.stored.identity.member));
        if slot.is_some_and(|slot| slot.kind == Kind::Witness) {
            return Some(format!("belongs to a witness, which keeps only the end of the log and {risk}"));
        }
        return Some(format!("is damaged after log entry {executed_op} of {}, and {risk}", old.highest_op));
    }
    if old.has_uncertain_end {
        return Some(format!("is unreadable after log entry {executed_op}, and {risk}"));
    }
    None
}

impl State {
    fn of(snapshot: &[u8], last: Viewstamp) -> Result<State, String> {
        let mut machine = Machine::default();
        machine.restore(snapshot)?;
        Ok(State { machine, first: last, last, view_ends: Vec::new() })
    }

    /// Executes the entries that continue this state.
    fn replay(&mut self, entries: &[Entry]) -> Result<(), String> {
        let malformed = Reply::Malformed.encode();
        for entry in entries {
            if entry.previous != self.last {
                continue;
            }
            if let Payload::Batch(commands) = &entry.payload {
                for (op, command) in (entry.first_op()..).zip(commands) {
                    if self.machine.apply(op, command) == malformed {
                        return Err(format!(
                            "log entry {op} was written by a newer lock-server; restore with the newest version that \
                             this cluster has run"
                        ));
                    }
                }
            }
            if entry.viewstamp.view > self.last.view {
                self.view_ends.push(self.last);
            }
            self.last = entry.viewstamp;
        }
        Ok(())
    }

    /// Whether this history definitely lacks an entry. The entries before its snapshot are unknown.
    fn lacks(&self, entry: Viewstamp) -> bool {
        if entry.view < self.first.view {
            // From the snapshot's last op on, this history has only entries of later views.
            return entry.op >= self.first.op;
        }
        let mut ends = self.view_ends.iter().chain([&self.last]);
        !ends.any(|end| end.view == entry.view && entry.op <= end.op)
    }
}

/// Chooses the newest state, and collects what else the new cluster needs. Takes the states out of the sources.
pub(crate) fn inherit(sources: &mut [Source]) -> Result<Inheritance, String> {
    // These steps come first, because they recognize the restored cluster by the first source that has a state.
    let (view, members, has_members_of_backup) = latest_view(sources).unwrap_or_default();
    let foreign_members = foreign_members(sources);
    let mut warnings = source_warnings(sources);

    let Candidates { mut states, longest_lease, report } = take_states(sources)?;
    states.sort_by_key(|(_, state)| state.last);
    let (newest, mut winner) = match states.pop() {
        Some((index, state)) => (Some(index), state),
        None => (None, State::default()),
    };

    // A contradicted history can have committed marks. Marks from any other history would undo an operator's deletions.
    for (index, other) in states {
        let is_contradicted = sources[index].is_diverged || winner.lacks(other.last);
        if !is_contradicted {
            continue;
        }
        let count = winner.machine.adopt_marks(&other.machine);
        if count > 0 {
            let name = &sources[index].name;
            warnings.push(format!(
                "{name} has log entries that the newest state lacks, so its marks (records of job \
                 runs) were merged in ({count} in total)"
            ));
        }
    }

    let knows_members = !members.is_empty() && view >= winner.last.view;
    Ok(Inheritance {
        machine: winner.machine,
        foreign_members,
        newest,
        longest_lease,
        members,
        knows_members,
        has_members_of_backup,
        report,
        warnings,
    })
}

/// Returns the number and members of the restored cluster's latest view, and whether that view is only known from a
/// backup.
fn latest_view(sources: &[Source]) -> Option<(u64, Vec<Slot>, bool)> {
    let mut views = Vec::new();
    // A source without a state, such as a witness, can know the latest view.
    for source in sources {
        if source.is_same_cluster(sources)
            && let Some((number, members)) = &source.members
        {
            views.push((*number, members.clone(), source.is_backup));
        }
    }
    views.into_iter().max_by_key(|(number, _, is_backup)| (*number, !is_backup))
}

/// Returns the members of the latest view of each cluster other than the restored one.
fn foreign_members(sources: &[Source]) -> Vec<Vec<Slot>> {
    let mut views = Vec::new();
    for source in sources {
        if !source.is_same_cluster(sources)
            && let Some(cluster) = source.cluster
            && let Some((number, members)) = &source.members
        {
            views.push((cluster.0, *number, members.clone()));
        }
    }

    // Each cluster's latest view comes first, so it is the one that is kept.
    views.sort_by_key(|(cluster, number, _)| (*cluster, Reverse(*number)));
    views.dedup_by_key(|(cluster, ..)| *cluster);
    views.into_iter().map(|(.., members)| members).collect()
}

/// Returns a message for each source that is incomplete, and for each one whose ops belong to another cluster.
fn source_warnings(sources: &[Source]) -> Vec<String> {
    let first = sources.iter().find(|source| source.has_state());
    let mut warnings = Vec::new();
    for source in sources {
        let name = &source.name;
        if let Some(problem) = &source.problem {
            warnings.push(format!("{name} {problem}"));
        }

        let has_ops = source.token.token > 0;
        if let Some(first) = first
            && first.cluster != source.cluster
            && has_ops
        {
            warnings.push(format!(
                "{name} belongs to a different cluster than {}, so its marks are left out (marks record which jobs \
                 have run); only its tokens, leases and members are used",
                first.name
            ));
        }
    }
    warnings
}

/// The states that a restore chooses from.
#[derive(Default)]
struct Candidates {
    /// Each state of the restored cluster, with the index of its source.
    states: Vec<(usize, State)>,
    /// See [`Inheritance::longest_lease`].
    longest_lease: Duration,
    /// See [`Inheritance::report`].
    report: String,
}

/// Takes the states out of the sources. Continues the restored cluster's states with the loose entries from all its
/// logs, and raises their sources' tokens accordingly.
fn take_states(sources: &mut [Source]) -> Result<Candidates, String> {
    let mut found = Candidates::default();
    let Some(first) = sources.iter().find(|source| source.has_state()) else { return Ok(found) };
    let cluster = first.cluster;

    let mut loose_entries: Vec<Entry> = Vec::new();
    for source in sources.iter_mut().filter(|source| source.cluster == cluster) {
        loose_entries.append(&mut source.loose_entries);
    }
    // `replay` makes only one pass, so each entry must come after its predecessor, which may be from another log.
    loose_entries.sort_by_key(|entry| entry.viewstamp);

    for (index, source) in sources.iter_mut().enumerate() {
        let Some(mut state) = source.state.take() else { continue };
        // Clients of another cluster may be relying on their locks too.
        found.longest_lease = found.longest_lease.max(state.machine.longest_possible_validity());
        if source.cluster != cluster {
            continue;
        }

        let name = &source.name;
        let own_end = state.last;
        state.replay(&loose_entries).map_err(|problem| format!("{name}: {problem}"))?;

        // The loose entries may have opened sessions and granted locks, so update the lease and the token.
        found.longest_lease = found.longest_lease.max(state.machine.longest_possible_validity());
        let last_token = state.last.op.saturating_add(state.machine.token_offset());
        source.token.token = source.token.token.max(last_token);

        let continued = if state.last == own_end { "" } else { ", including log entries from another directory" };
        found.report +=
            &format!("{name} has the state at log position {} (view {}){continued}\n", state.last.op, state.last.view);
        found.states.push((index, state));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use lock_protocol::{
        ClientIdentity, Command, FencingToken, LockName, Mode, Open, Period, Request, RequestNumber, SessionId, SetMark,
    };

    use super::*;
    use crate::core::machine::Op;

    fn name(job: &str) -> LockName {
        LockName::new(job).expect("a name")
    }

    /// Appends an entry in which a new session with this lease marks a job.
    fn with_job(log: &[Entry], view: u64, job: &str, lease_ms: u64) -> Vec<Entry> {
        let op = log.last().map_or(0, |entry| entry.viewstamp.op);
        let session = SessionId(op + 1);
        let token = FencingToken(op + 2);
        let number = RequestNumber(1);
        let request = Request { number, command: Command::Acquire { name: name(job), mode: Mode::Exclusive } };
        let period = Period::new(0, 1000).expect("a period");
        let mark = SetMark { session, name: name(job), token, number: 1, period, started_ms: 0, only_check: false };
        let open = Open { nonce: op.into(), lease_ms, identity: ClientIdentity::default() };
        with_ops(log, view, &[Op::Open(open), Op::Request { session, floor: number, request }, Op::SetMark(mark)])
    }

    fn with_ops(log: &[Entry], view: u64, ops: &[Op]) -> Vec<Entry> {
        let previous = log.last().map(|entry| entry.viewstamp).unwrap_or_default();
        let viewstamp = Viewstamp { view, op: previous.op + ops.len() as u64 };
        [log, &[Entry { viewstamp, previous, payload: Payload::Batch(ops.iter().map(Op::encode).collect()) }]].concat()
    }

    fn source(cluster: u128, log: &[Entry]) -> Source {
        let mut state = State::default();
        state.replay(log).expect("known ops");
        let token = KnownToken { token: log.last().map_or(0, |entry| entry.viewstamp.op), at_us: None };
        let (state, loose_entries) = if state.last.op > 0 { (Some(state), Vec::new()) } else { (None, log.to_vec()) };
        Source {
            name: "dir".into(),
            cluster: Some(ClusterId(cluster)),
            state,
            members: None,
            loose_entries,
            token,
            problem: None,
            is_new: false,
            is_diverged: false,
            is_backup: false,
        }
    }

    /// The index of the newest source, the marked jobs, and the longest lease in ms.
    fn outcome(mut sources: Vec<Source>) -> (Option<usize>, String, u128) {
        let found = inherit(&mut sources).expect("known ops");
        let jobs = ["a", "b", "c", "d"].into_iter().filter(|job| found.machine.job(&name(job)).is_some());
        (found.newest, jobs.collect(), found.longest_lease.as_millis())
    }

    #[test]
    fn a_later_view_wins_over_a_longer_log_but_that_logs_marks_and_leases_still_count() {
        let common = with_job(&[], 1, "a", 1000);
        let longer = with_job(&with_job(&common, 1, "b", 9000), 1, "c", 1000);
        let later = with_job(&common, 2, "d", 1000);
        assert_eq!(outcome(vec![source(7, &longer), source(7, &later)]), (Some(1), "abcd".into(), 9000));
    }

    #[test]
    fn an_older_source_does_not_undo_the_deletion_of_a_mark() {
        let older = with_job(&with_job(&[], 1, "a", 1000), 1, "b", 1000);
        let newer = with_ops(&older, 2, &[Op::DeleteMark { name: name("a"), token: FencingToken(2) }]);
        assert_eq!(outcome(vec![source(7, &newer), source(7, &older)]), (Some(0), "b".into(), 1000));
        let mut snapshot = source(7, &newer);
        let state = snapshot.state.take().expect("a state");
        snapshot.state = State::of(&state.machine.snapshot(), state.last).ok();
        assert_eq!(outcome(vec![source(7, &older), snapshot]), (Some(1), "b".into(), 1000));
    }

    #[test]
    fn a_diverged_member_keeps_its_marks_although_a_later_snapshot_hides_the_contradiction() {
        let common = with_job(&[], 1, "a", 1000);
        let mut later = source(7, &with_job(&with_job(&common, 2, "c", 1000), 2, "d", 1000));
        let state = later.state.take().expect("a state");
        later.state = State::of(&state.machine.snapshot(), state.last).ok();
        let diverged = Source { is_diverged: true, ..source(7, &with_job(&common, 1, "b", 1000)) };
        assert_eq!(outcome(vec![diverged, later]), (Some(1), "abcd".into(), 1000));
    }

    #[test]
    fn another_cluster_adds_its_leases_but_neither_its_state_nor_its_entries() {
        let own = with_job(&[], 1, "a", 1000);
        let other = with_job(&own, 5, "b", 9000);
        let sources = vec![source(7, &own), source(8, &other), source(8, &other[1..])];
        assert_eq!(outcome(sources), (Some(0), "a".into(), 9000));
    }

    #[test]
    fn the_log_of_a_witness_continues_a_state_unless_there_is_a_gap() {
        let log = with_job(&with_job(&with_job(&[], 1, "a", 1000), 1, "b", 1000), 2, "c", 9000);
        assert_eq!(outcome(vec![source(7, &log[1..]), source(7, &log[..1])]), (Some(1), "abc".into(), 9000));
        assert_eq!(outcome(vec![source(7, &log[2..]), source(7, &log[..1])]), (Some(1), "a".into(), 1000));
        assert_eq!(outcome(vec![source(7, &log[1..])]), (None, String::new(), 0));
    }

    #[test]
    fn members_come_from_the_clusters_latest_view_unless_the_state_is_newer() {
        let with_view = |view, source| {
            let slot = Slot::before_restore(rsm::MemberId(view), String::new(), Kind::Replica);
            Source { members: Some((view, vec![slot])), ..source }
        };
        for (view_of_state, is_known) in [(3, true), (4, false)] {
            let state = source(7, &with_job(&[], view_of_state, "a", 1000));
            let [old, new, other] = [(2, 7), (3, 7), (9, 8)].map(|(view, id)| with_view(view, source(id, &[])));
            let found = inherit(&mut [other, state, new, old]).expect("known ops");
            assert_eq!((found.members[0].member.0, found.knows_members), (3, is_known));
        }
    }

    #[test]
    fn an_op_of_a_later_version_is_refused() {
        let viewstamp = Viewstamp { view: 1, op: 1 };
        let previous = Viewstamp::default();
        let log = [Entry { viewstamp, previous, payload: Payload::Batch(vec![vec![3, 0]]) }];
        assert!(State::default().replay(&log).is_err_and(|line| line.contains("log entry 1 was written by")));
    }
}
