//! No op takes its owner over quota, and a quota only rejects what does not fit.
//!
//! These checks use the lock table's counts, which are verified by a recount at each tick.

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{Amounts, Command, Marked, Outcome, Published, RequestNumber, SessionId};
use lock_server::machine::{Op, Reply};

use super::lock_truth::CommittedOp;
use super::{Check, Invariants, ensure};

/// Lock entries charged for a place in a queue, and for a permit.
const QUEUE_ENTRIES: u64 = 4;
/// Lock entries charged for a parked lock.
const PARKED_ENTRIES: u64 = 8;
/// Lock entries charged for a short value.
const VALUE_ENTRIES: u64 = 2;

/// The owners and their usage.
#[derive(Debug, Default)]
pub(super) struct Quotas {
    /// The owner of each session that has one, including sessions that have ended.
    pub(super) owners: BTreeMap<SessionId, String>,
    /// Each owner's usage after the previous op.
    used: BTreeMap<String, Amounts<u64>>,
    /// Requests that a quota has rejected. A retry gets the same answer.
    rejected: BTreeSet<(SessionId, RequestNumber)>,
}

/// What an op asked of a quota.
struct Demand<'a> {
    owner: &'a str,
    resource: fn(&Amounts<u64>) -> u64,
    quota: u64,
    /// The most units that the op can need, which is 0 for a retry or a release.
    max_units: u64,
    /// Units that it may take beyond the quota.
    extra_units: u64,
    /// The name of the counter, if the quota rejected the op.
    rejection_counter: Option<&'static str>,
}

impl Invariants {
    /// Call this before the other checks record the op.
    pub(super) fn quotas_hold(&mut self, seen: &CommittedOp<'_>, op: &Op, reply: &Reply) -> Check {
        let quotas = &mut self.locks.quotas;
        if let (Op::OpenAs { owner, .. }, Reply::Opened(opened)) = (op, reply) {
            quotas.owners.entry(opened.session).or_insert_with(|| owner.clone());
        }
        if quotas.owners.is_empty() {
            return Ok(());
        }
        let after: BTreeMap<_, _> = seen.machine.usage(None).map(|(owner, used)| (owner.to_owned(), used)).collect();
        if let Some(Demand {
            owner,
            resource,
            quota,
            max_units: needs,
            extra_units: extra,
            rejection_counter: refusal,
        }) = self.demand(op, reply)
        {
            let [before, after] = [&self.locks.quotas.used, &after].map(|used| used.get(owner).map_or(0, resource));
            let detail =
                || format!("op {}: {op:?} is answered {reply:?}; '{owner}' had {before} and has {after}", seen.op);
            ensure(after <= before.max(quota + extra), "no op brings its owner above the quota", detail)?;
            if let Some(counter) = refusal {
                let is_right = needs > 0 && before + needs > quota && after == before;
                ensure(is_right, "a quota refuses only what does not fit", detail)?;
                self.counters.hit(counter);
            }
        }
        if let (Op::RequestWithin { session, request, .. }, true) = (op, is_rejected(reply)) {
            self.locks.quotas.rejected.insert((*session, request.number));
        }
        self.locks.quotas.used = after;
        Ok(())
    }

    /// Checks a transfer or claim. Call this before [`Invariants::quotas_hold`].
    pub(super) fn check_entry_quota(&self, seen: &CommittedOp<'_>, session: SessionId, quota: Option<u64>) -> Check {
        let Quotas { owners, used, .. } = &self.locks.quotas;
        let (Some(owner), Some(quota)) = (owners.get(&session).filter(|owner| !owner.is_empty()), quota) else {
            return Ok(());
        };
        let most = used.get(owner).map_or(quota, |before| before.lock_entries.max(quota));
        let is_within = seen.machine.usage(None).all(|(of, after)| of != owner || after.lock_entries <= most);
        ensure(is_within, "no op brings its owner above the quota", || {
            format!("op {}: '{owner}' exceeds {most}", seen.op)
        })
    }

    fn demand<'a>(&'a self, op: &'a Op, reply: &Reply) -> Option<Demand<'a>> {
        let truth = &self.locks;
        let refusal = |counter| is_rejected(reply).then_some(counter);
        // Sessions without an owner do not share their lock entries.
        let entries = |session, quota: &u64, needs, counter| {
            let owner = truth.quotas.owners.get(session).filter(|owner| !owner.is_empty())?;
            Some(Demand {
                owner,
                resource: |used| used.lock_entries,
                quota: *quota,
                max_units: needs,
                extra_units: 0,
                rejection_counter: refusal(counter),
            })
        };
        match op {
            Op::OpenAs { open, owner, quota: Some(quota) } => Some(Demand {
                owner,
                resource: |used| used.sessions,
                quota: *quota,
                max_units: u64::from(truth.sessions.values().all(|nonce| *nonce != open.open.nonce)),
                // A client may exceed the quota to recover its group.
                extra_units: if open.options.recovery.is_some() && !truth.retained.dead.is_empty() {
                    *quota
                } else {
                    0
                },
                rejection_counter: refusal("sessions refused by a quota"),
            }),
            Op::BeginRun { run, owner, quota: Some(quota) } => {
                let known = truth.runs.get(&run.mark.name);
                Some(Demand {
                    owner,
                    resource: |used| used.marks,
                    quota: *quota,
                    max_units: u64::from(known.is_none()),
                    // A job that has no owner is assigned one, and a quota never blocks an existing job.
                    extra_units: if known.is_some_and(|known| known.owner.is_empty()) {
                        truth.runs.len() as u64
                    } else {
                        0
                    },
                    rejection_counter: refusal("marks refused by a quota"),
                })
            }
            Op::PublishWithin { publish, quota } => {
                entries(&publish.session, quota, VALUE_ENTRIES, "values refused by a quota")
            }
            Op::RequestWithin { session, request, quota, .. }
                if !truth.quotas.rejected.contains(&(*session, request.number)) =>
            {
                let is_repeated = truth.granted.contains_key(&(*session, request.number))
                    || truth.waiting(request.command.name(), *session, request.number).is_some();
                let places = match &request.command {
                    _ if is_repeated => 0,
                    Command::Acquire { .. } | Command::AcquirePermit { .. } => 1,
                    Command::AcquireAll { set } => set.len() as u64,
                    _ => 0,
                };
                entries(session, quota, places * QUEUE_ENTRIES, "acquires refused by a quota")
            }
            _ => None,
        }
    }

    /// Each owner's usage is the sum of what its sessions hold, plus its marks.
    pub(super) fn check_usage_totals(&self, seen: &CommittedOp<'_>) -> Check {
        const RULE: &str = "an owner is charged for exactly what it has";
        let truth = &self.locks;
        if truth.quotas.owners.is_empty() {
            return Ok(());
        }
        let sessions = seen.machine.owned_sessions(None);
        let (locks, more) = seen.machine.watched_page("", None, u32::MAX);
        if sessions.more || more {
            return Ok(());
        }
        let mut used: BTreeMap<String, Amounts<u64>> = BTreeMap::new();
        for owned in &sessions.entries {
            let session = owned.entry.session;
            let held = locks.iter().flat_map(|lock| &lock.holders).filter(|held| held.holder.session == session);
            let held: u64 = held.map(|held| 1 + u64::from(held.value.is_some()) * VALUE_ENTRIES).sum();
            let waits = truth.queues.values().flatten().filter(|waiting| waiting.session == session).count();
            let entries = held + (waits + truth.permits.count_of(session)) as u64 * QUEUE_ENTRIES;
            let is_parking = truth.parkings.contains_key(&session);
            let entries = if is_parking { PARKED_ENTRIES } else { entries };
            let is_right = owned.lock_entries == entries || !truth.sessions.contains_key(&session);
            ensure(is_right, RULE, || format!("op {}: {owned:?} has {entries} entries", seen.op))?;
            let sum = used.entry(truth.quotas.owners.get(&session).cloned().unwrap_or_default()).or_default();
            sum.sessions += u64::from(!is_parking);
            sum.lock_entries += owned.lock_entries;
        }
        for run in truth.runs.values() {
            used.entry(run.owner.clone()).or_default().marks += 1;
        }
        ensure(used == truth.quotas.used, RULE, || format!("op {}: {:?}, not {used:?}", seen.op, truth.quotas.used))
    }
}

/// Whether a quota rejected the op.
fn is_rejected(reply: &Reply) -> bool {
    let is_quota = |limit: &str| limit.starts_with("the quota ");
    match reply {
        Reply::Refused(limit)
        | Reply::Outcome(Outcome::LimitReached { limit })
        | Reply::Published(Published::LimitReached { limit }) => is_quota(limit),
        Reply::Begun(begun) => matches!(&begun.marked, Marked::LimitReached { limit } if is_quota(limit)),
        _ => false,
    }
}
