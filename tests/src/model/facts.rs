//! Facts that stay true forever, and the invariants about them.
//!
//! | invariant | source |
//! |---|---|
//! | A view number is decided once, and each view may follow the one before. | Paxos, S1, S6 |
//! | Equal viewstamps mean equal bytes. | S8 |
//! | At most one run of one store serves a view. | S8 |
//! | Of two committed logs, one is a prefix of the other. | S3, S9 |
//! | The primary of a view holds everything committed in lower views. | S4 |
//!
//! No invariant depends on the order of events. A commit in view 1 is checked even if it only becomes known after view
//! 2 is active.

use paxos::Decree;
use rsm::{Entry, Identity, View, Viewstamp};

/// A log, starting from some op.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The last op before the log, which a snapshot covers.
    pub base: u64,
    /// The log's viewstamps.
    pub viewstamps: Vec<Viewstamp>,
}

/// A fact that stays true forever.
#[derive(Clone, Debug)]
pub enum Fact {
    /// This view is decided.
    Decided(View),
    /// This entry exists.
    Entry(Entry),
    /// A member that had entered `view` reported this as committed.
    Committed {
        /// The entered view.
        view: u64,
        /// The committed log.
        log: History,
    },
    /// A member serves this view from this log.
    Serves {
        /// The view.
        view: u64,
        /// The member's store.
        who: Identity,
        /// Which run of its process this is.
        run: u8,
        /// The member's log at that time.
        log: History,
    },
}

/// Describes the invariant that two facts violate, if there is one.
pub(super) fn conflict(one: &Fact, other: &Fact) -> Option<String> {
    use Fact::{Committed, Decided, Entry, Serves};
    match (one, other) {
        (Decided(one), Decided(other)) => view_conflict(one, other),
        (Entry(one), Entry(other)) if one.viewstamp == other.viewstamp && one != other => {
            Some(format!("equal viewstamps must have equal bytes: {one:?} and {other:?}"))
        }
        (Serves { view, who, run, .. }, Serves { view: other_view, who: other, run: other_run, .. })
            if view == other_view && (who, run) != (other, other_run) =>
        {
            Some(format!(
                "only one run of one store may serve a view: {view} by {who:?} run {run}, {other:?} run {other_run}"
            ))
        }
        (Committed { log, .. }, Committed { log: other, .. }) => first_divergence(log, other)
            .map(|(one, other)| format!("one of two committed logs must be a prefix of the other: {one} and {other}")),
        (Committed { view, log }, Serves { view: served, who, log: held, .. })
        | (Serves { view: served, who, log: held, .. }, Committed { view, log })
            if view < served =>
        {
            first_missing(log, held).map(|gone| {
                format!(
                    "the primary must hold everything committed: {gone} of view {view}, view {served} by {}",
                    who.member
                )
            })
        }
        _ => None,
    }
}

/// Whether the first fact implies the second: it has a longer log, committed in the same or an earlier view.
pub(super) fn covers(strong: &Fact, weak: &Fact) -> bool {
    match (strong, weak) {
        (Fact::Committed { view, log }, Fact::Committed { view: later, log: shorter }) => {
            view <= later && log.base == shorter.base && log.viewstamps.starts_with(&shorter.viewstamps)
        }
        _ => false,
    }
}

fn view_conflict(one: &View, other: &View) -> Option<String> {
    if one.number == other.number && one != other {
        return Some(format!("a view number must be decided once: {one:?} and {other:?}"));
    }
    let (old, new) = if one.number < other.number { (one, other) } else { (other, one) };
    if old.number + 1 != new.number {
        return None;
    }
    new.may_follow(old).err().map(|problem| format!("each view must be allowed to follow the one before: {problem}"))
}

/// First difference between two logs.
fn first_divergence(one: &History, other: &History) -> Option<(Viewstamp, Viewstamp)> {
    let pairs = one.viewstamps.iter().flat_map(|mine| other.viewstamps.iter().map(move |theirs| (*mine, *theirs)));
    pairs.into_iter().find(|(mine, theirs)| mine.op == theirs.op && mine != theirs)
}

/// The first committed viewstamp that is missing from a log.
fn first_missing(committed: &History, held: &History) -> Option<Viewstamp> {
    committed.viewstamps.iter().copied().find(|stamp| stamp.op > held.base && !held.viewstamps.contains(stamp))
}
