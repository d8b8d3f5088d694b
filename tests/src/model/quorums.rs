//! Quorum arithmetic over every sequence of views that [`View`] allows.
//!
//! No replica runs here. A view is a row of slots, each of which records whether its store holds the last committed
//! entry, and the search always assumes as few holders as possible. In every view, any q in-sync members that may
//! report must include a holder. A view is first decided, then possibly started (its log is chosen and has its
//! barrier), and then possibly committed (q in-sync members hold the barrier and one further entry, and become the only
//! holders).
//!
//! The search is exhaustive: it tries every combination of slot changes, and [`paxos::Decree::may_follow`] decides
//! which are allowed. Equal slots are interchangeable and view numbers do not matter, so there are only a few distinct
//! rows.

use std::collections::{BTreeMap, VecDeque};

use paxos::Decree;
use rsm::{ClusterId, Incarnation, Kind, MemberId, Slot, SlotState, View};

/// A rule to break, to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokenRule {
    /// All rules hold.
    Nothing,
    /// S12: n changes after a view whose barrier is not committed.
    CommittedBarrier,
    /// S7: a syncing member is promoted although its view never started.
    BarrierHeld,
    /// S3: syncing members count towards commits.
    InSyncAcks,
    /// S12: learners count towards commits.
    VotersOnly,
}

/// How far a view has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Decided,
    Begun,
    Committed,
}

/// A slot: its state, and whether it holds the entry.
type Holder = (SlotState, bool);

/// A view as far as quorums are concerned. Its slots are sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    holders: Vec<Holder>,
    stage: Stage,
}

/// Result of the search.
#[derive(Clone, Debug)]
pub struct SearchResult {
    /// Number of distinct rows.
    pub rows: usize,
    /// Number of allowed pairs of consecutive views.
    pub successions: u64,
    /// A view whose reporters may miss a committed entry, together with the views leading up to it.
    pub violation: Option<Vec<String>>,
}

/// Visits every row of at most `most` slots that is reachable from `first` in-sync voters.
pub fn check_quorums(first: usize, most: usize, without: BrokenRule) -> SearchResult {
    let start = Row { holders: vec![(SlotState::InSync, true); first], stage: Stage::Committed };
    let mut ways: BTreeMap<String, Option<String>> = BTreeMap::from([(format!("{start:?}"), None)]);
    let mut frontier = VecDeque::from([start]);
    let mut successions = 0;
    while let Some(row) = frontier.pop_front() {
        let mut next = next_rows(&row, without);
        let followers = next_views(&row, most, without);
        successions += followers.len() as u64;
        next.extend(followers);
        for next in next {
            let name = format!("{next:?}");
            if ways.contains_key(&name) {
                continue;
            }
            ways.insert(name.clone(), Some(format!("{row:?}")));
            if next.stage == Stage::Decided && !every_quorum_holds(&next) {
                return SearchResult { rows: ways.len(), successions, violation: Some(path_to(&ways, name)) };
            }
            frontier.push_back(next);
        }
    }
    SearchResult { rows: ways.len(), successions, violation: None }
}

fn path_to(ways: &BTreeMap<String, Option<String>>, last: String) -> Vec<String> {
    let mut way = vec![last];
    while let Some(Some(before)) = way.last().and_then(|name| ways.get(name)) {
        way.push(before.clone());
    }
    way.reverse();
    way
}

/// All possible rows of the same view after its next step.
fn next_rows(row: &Row, without: BrokenRule) -> Vec<Row> {
    match row.stage {
        // The log is chosen from q reports, at least one of which contains the entry.
        Stage::Decided => vec![Row { stage: Stage::Begun, ..row.clone() }],
        Stage::Begun | Stage::Committed => {
            let quorum = view_of(&row.holders).majority();
            let counts = |state: SlotState| match state {
                SlotState::InSync => true,
                SlotState::Syncing => without == BrokenRule::InSyncAcks,
                SlotState::Learner => without == BrokenRule::VotersOnly,
            };
            subsets(row.holders.len(), quorum)
                .filter(|set| picked(&row.holders, *set).all(|(state, _)| counts(state)))
                .map(|set| {
                    let listed = row.holders.iter().enumerate();
                    let holders = listed.map(|(at, (state, _))| (*state, set >> at & 1 == 1)).collect();
                    sorted(Row { holders, stage: Stage::Committed })
                })
                .collect()
        }
    }
}

/// Every view that may follow.
fn next_views(row: &Row, most: usize, without: BrokenRule) -> Vec<Row> {
    let mut found = Vec::new();
    let previous = view_of(&row.holders);
    let may_promote = row.stage != Stage::Decided || without == BrokenRule::BarrierHeld;
    let may_change_n = row.stage == Stage::Committed || without == BrokenRule::CommittedBarrier;
    let mut offer = |slots: Vec<Slot>, holds: &dyn Fn(&Slot) -> bool| {
        for primary in slots.iter().filter(|slot| slot.state == SlotState::InSync).map(|slot| slot.member) {
            let before = View { primary, ..previous.clone() };
            let number = before.number + 1;
            let parent = before.hash();
            let next = View { number, parent, primary, cluster: before.cluster, slots: slots.clone() };
            let counted = |view: &View| view.voters().map(|slot| slot.member).collect::<Vec<_>>();
            let changes_n = counted(&before) != counted(&next);
            if next.may_follow(&before).is_ok() && (may_change_n || !changes_n) {
                let holders = next.slots.iter().map(|slot| (slot.state, holds(slot))).collect();
                found.push(sorted(Row { holders, stage: Stage::Decided }));
                break;
            }
        }
    };
    // A lost store loses its entry. A promoted member holds what its view started with.
    let held = |slot: &Slot| {
        let at = slot.member.0 as usize - 1;
        let Some((state, holds)) = row.holders.get(at) else { return false };
        let same_store = previous.slots[at].incarnation == slot.incarnation;
        let caught_up = *state != SlotState::InSync && slot.state == SlotState::InSync;
        same_store && (*holds || (caught_up && row.stage == Stage::Begun))
    };
    for fates in 0..3_u32.pow(row.holders.len() as u32) {
        let mut slots = previous.slots.clone();
        let mut promotes = false;
        for (at, slot) in slots.iter_mut().enumerate() {
            match fates / 3_u32.pow(at as u32) % 3 {
                0 => {}
                1 => {
                    promotes |= slot.state != SlotState::InSync;
                    slot.state = SlotState::InSync;
                }
                _ => {
                    slot.incarnation = Incarnation(slot.incarnation.0 + 100);
                    if slot.state == SlotState::InSync {
                        slot.state = SlotState::Syncing;
                    }
                }
            }
        }
        if may_promote || !promotes {
            offer(slots, &held);
        }
    }
    for gone in 0..row.holders.len() {
        let mut slots = previous.slots.clone();
        drop(slots.remove(gone));
        offer(slots, &held);
    }
    if row.holders.len() < most {
        let mut slots = previous.slots.clone();
        slots.push(slot(row.holders.len(), SlotState::Learner));
        offer(slots, &held);
    }
    found
}

/// Whether every set of q in-sync members includes a holder.
fn every_quorum_holds(row: &Row) -> bool {
    let lacking = row.holders.iter().filter(|(state, holds)| *state == SlotState::InSync && !holds).count();
    lacking < view_of(&row.holders).majority()
}

fn view_of(holders: &[Holder]) -> View {
    let slots: Vec<Slot> = holders.iter().enumerate().map(|(at, (state, _))| slot(at, *state)).collect();
    let primary = slots.iter().find(|slot| slot.state == SlotState::InSync).map_or(MemberId(0), |slot| slot.member);
    View { number: 1, parent: 0, cluster: ClusterId(1), primary, slots }
}

fn slot(at: usize, state: SlotState) -> Slot {
    let id = at as u64 + 1;
    let member = MemberId(id);
    let incarnation = Incarnation(id.into());
    Slot { member, incarnation, address: format!("m{id}"), kind: Kind::Replica, state }
}

fn sorted(mut row: Row) -> Row {
    row.holders.sort_by_key(|(state, holds)| (*state as u8, *holds));
    row
}

fn subsets(of: usize, size: usize) -> impl Iterator<Item = u32> {
    (0..1_u32 << of).filter(move |set| set.count_ones() as usize == size)
}

fn picked(holders: &[Holder], set: u32) -> impl Iterator<Item = Holder> {
    holders.iter().enumerate().filter(move |(at, _)| set >> at & 1 == 1).map(|(_, holder)| *holder)
}
