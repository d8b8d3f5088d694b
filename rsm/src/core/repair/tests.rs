//! Scripted repairs of damaged logs.

use std::assert_matches;

use super::*;
use crate::{ClusterId, Incarnation, Kind, Payload, Slot, SlotState};

const RETRANSMIT: Micros = 100_000;
/// After this time the next member is asked, even after many useless answers.
const TIMEOUT: Micros = 10 * RETRANSMIT;

fn at(view: u64, op: u64) -> Viewstamp {
    Viewstamp { view, op }
}

fn entry(previous: Viewstamp, viewstamp: Viewstamp) -> Entry {
    let ops = usize::try_from(viewstamp.op - previous.op).expect("few");
    let text = format!("{previous} {viewstamp}").into_bytes();
    Entry { viewstamp, previous, payload: Payload::Batch(vec![text; ops]) }
}

/// A log with these viewstamps, from the beginning.
fn log(viewstamps: &[Viewstamp]) -> Vec<Entry> {
    let mut previous = Viewstamp::default();
    viewstamps.iter().map(|viewstamp| entry(std::mem::replace(&mut previous, *viewstamp), *viewstamp)).collect()
}

/// Ops 1 to 9 of view 1, one in each entry.
fn nine_entries() -> Vec<Entry> {
    log(&(1..=9).map(|op| at(1, op)).collect::<Vec<_>>())
}

fn identity(member: u64) -> Identity {
    Identity { member: MemberId(member), incarnation: Incarnation(u128::from(member)) }
}

/// A store with these entries. `last_lost` is the last lost op.
fn damaged(member: u64, entries: Vec<Entry>, last_lost: u64) -> Damaged {
    let slot = |member| Slot {
        member: MemberId(member),
        incarnation: Incarnation(u128::from(member)),
        address: format!("m{member}"),
        kind: Kind::Replica,
        state: SlotState::InSync,
    };
    let slots = (1..=3).map(slot).collect();
    let view = View { number: 1, parent: 0, cluster: ClusterId(7), primary: MemberId(1), slots };
    let control = Control { bootstrap_view: None, config: Some(paxos::Durable::after(view)) };
    let recovered =
        StoredState { identity: identity(member), control, snapshot: None, skipped: None, entries, dead_bytes: 0 };
    Damaged { recovered, lost_ops: "some".into(), last_lost_op: last_lost }
}

fn without(entries: &[Entry], lost: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    entries.iter().filter(|entry| !lost.contains(&entry.viewstamp.op)).cloned().collect()
}

fn repair(damaged: Damaged) -> Repair {
    Repair::new(damaged, &[], Timing { retransmit: RETRANSMIT, ..Timing::default() })
}

/// The request that the repair sends at this time, and its receiver.
fn sent_request(repair: &mut Repair, now: Micros) -> Option<(MemberId, Viewstamp, Option<Viewstamp>)> {
    let mut out = Output::default();
    repair.on_tick(now, &mut out);
    let sent = out.send.pop()?;
    match sent.message {
        Message::FetchLost { after, upto } => Some((sent.to, after, upto)),
        _ => None,
    }
}

fn deliver(repair: &mut Repair, from: u64, message: Message) -> Option<Message> {
    let mut out = Output::default();
    repair.on_message(0, identity(from), message, &mut out);
    out.send.pop().map(|sent| sent.message)
}

fn kept(upto: Viewstamp, previous: Viewstamp, entries: &[Entry], serves: bool) -> Message {
    let entries = entries.iter().cloned().map(Arc::new).collect();
    Message::Kept { upto: Some(upto), previous, entries, serves }
}

fn is_abandoned(repair: &mut Repair) -> bool {
    repair.take_verdict() == Some(Verdict::GivenUp)
}

#[test]
fn a_gap_is_filled_by_several_answers() {
    let nine = nine_entries();
    let mut repair = repair(damaged(1, without(&nine, 4..=6), 6));
    assert_eq!(sent_request(&mut repair, 0), Some((MemberId(2), at(1, 3), Some(at(1, 6)))));
    let next = deliver(&mut repair, 2, kept(at(1, 6), at(1, 3), &nine[3..5], false));
    assert_eq!(
        next,
        Some(Message::FetchLost { after: at(1, 5), upto: Some(at(1, 6)) }),
        "it asks the same member for more at once"
    );
    assert_eq!(repair.take_verdict(), None);
    deliver(&mut repair, 2, kept(at(1, 6), at(1, 5), &nine[5..6], false));
    let expected: Vec<_> = nine[3..].iter().cloned().map(Arc::new).collect();
    assert_eq!(repair.take_verdict(), Some(Verdict::Whole(expected)));
    assert_eq!(repair.fetched_ops(), &BTreeMap::from([(MemberId(2), 3)]));
    assert_eq!(repair.into_stored_state().entries, nine);
}

#[test]
fn all_members_are_asked_in_turn() {
    let mut repair = repair(damaged(2, without(&nine_entries(), 4..=6), 6));
    let whom: Vec<_> =
        (0..6).filter_map(|turn| sent_request(&mut repair, turn * RETRANSMIT / 2)).map(|(to, ..)| to).collect();
    assert_eq!(whom, [MemberId(1), MemberId(3), MemberId(1)]);
}

#[test]
fn entries_that_do_not_fit_the_gap_are_ignored() {
    let nine = nine_entries();
    let mut repair = repair(damaged(1, without(&nine, 4..=6), 6));
    sent_request(&mut repair, 0);
    let other = entry(at(1, 3), at(2, 4));
    let beyond = log(&[at(1, 3), at(1, 7)]);
    let wrong = [
        kept(at(1, 6), at(1, 4), &nine[4..6], false),
        kept(at(1, 6), at(1, 3), &nine[4..6], false),
        kept(at(1, 6), at(1, 3), &[nine[3].clone(), nine[5].clone()], false),
        kept(at(1, 7), at(1, 3), &nine[3..6], false),
        kept(at(1, 6), at(1, 3), &beyond[1..], false),
        kept(at(1, 6), at(1, 3), &[other], false),
        kept(at(1, 6), at(1, 3), &[], false),
    ];
    for message in wrong {
        assert_eq!(deliver(&mut repair, 2, message.clone()), None, "{message:?}");
        assert_eq!(repair.first_gap(), Some((at(1, 3), at(1, 6))), "{message:?}");
    }
}

#[test]
fn entries_that_a_lost_record_had_truncated_are_replaced() {
    // The log had ops 1 to 5 of view 1. It truncated 4 and 5 and appended 4 to 9 of view 2. The
    // truncation and 4 to 7 of view 2 are lost.
    let old = log(&[at(1, 1), at(1, 2), at(1, 3), at(1, 4), at(1, 5)]);
    let new = log(&[at(1, 1), at(1, 2), at(1, 3), at(2, 4), at(2, 5), at(2, 6), at(2, 7), at(2, 8), at(2, 9)]);
    let mut repair = repair(damaged(1, [&old[..], &new[7..]].concat(), 7));
    assert_eq!(sent_request(&mut repair, 0), Some((MemberId(2), at(1, 5), Some(at(2, 7)))));
    deliver(&mut repair, 2, kept(at(2, 7), at(1, 3), &new[3..7], false));
    let expected: Vec<_> = new[3..].iter().cloned().map(Arc::new).collect();
    assert_eq!(repair.take_verdict(), Some(Verdict::Whole(expected)));
    assert_eq!(repair.into_stored_state().entries, new);
}

#[test]
fn two_damaged_logs_repair_each_other() {
    let nine = nine_entries();
    let mut one = repair(damaged(1, without(&nine, 3..=5), 5));
    let mut two = repair(damaged(2, without(&nine, 5..=7), 7));
    // Both logs have lost op 5.
    sent_request(&mut one, 0);
    let answer = deliver(&mut two, 1, Message::FetchLost { after: at(1, 2), upto: Some(at(1, 5)) }).expect("an answer");
    let again = deliver(&mut one, 2, answer).expect("it continues");
    assert_eq!(again, Message::FetchLost { after: at(1, 4), upto: Some(at(1, 5)) });
    let answer = deliver(&mut two, 1, again).expect("an answer");
    assert_matches!(&answer, Message::Kept { entries, serves: false, .. } if entries.is_empty());
    assert_eq!((deliver(&mut one, 2, answer), one.take_verdict()), (None, None));
    // A third member has it.
    deliver(&mut one, 3, kept(at(1, 5), at(1, 4), &nine[4..5], false));
    assert_matches!(one.take_verdict(), Some(Verdict::Whole(_)));
    let question = Message::FetchLost { after: at(1, 4), upto: Some(at(1, 7)) };
    sent_request(&mut two, 0);
    let answer = deliver(&mut one, 2, question).expect("an answer");
    deliver(&mut two, 1, answer);
    assert_matches!(two.take_verdict(), Some(Verdict::Whole(_)));
    assert_eq!((one.into_stored_state().entries, two.into_stored_state().entries), (nine.clone(), nine));
}

/// Messages have a maximum size, so the entries of one gap may come from several members.
#[test]
fn several_members_fill_one_gap() {
    let nine = nine_entries();
    let mut repair = repair(damaged(1, without(&nine, 2..=8), 8));
    let upto = at(1, 8);
    // Member 2 has the whole log and sends three entries at a time. Member 3 has lost the last
    // entry.
    let answer = |to: MemberId, after: Viewstamp| {
        let end = if to == MemberId(3) { 7 } else { 8.min(after.op + 3) };
        kept(upto, after, &nine[after.op as usize..(end as usize).max(after.op as usize)], false)
    };
    for turn in 0..6 {
        let Some((to, after, _)) = sent_request(&mut repair, turn * RETRANSMIT) else { break };
        deliver(&mut repair, to.0, answer(to, after)); // the next request is lost
    }
    assert_matches!(repair.take_verdict(), Some(Verdict::Whole(_)), "{:?}", repair.status().waits_for);
    assert_eq!(repair.into_stored_state().entries, nine);
}

/// Member 2 lost a truncation, so it still has entries that the others dropped. Member 3 has the lost entries.
#[test]
fn entries_of_a_wrong_branch_are_replaced_by_those_of_another_member() {
    let cases = [
        ([at(1, 1), at(1, 2), at(1, 3), at(3, 4), at(3, 5), at(3, 6), at(3, 7)], vec![at(1, 1), at(1, 2), at(2, 3)], 5),
        // Member 2 also has the first lost entry, so its branch starts out correct, and a small answer does not show
        // that it diverges later.
        (
            [at(1, 1), at(1, 2), at(1, 3), at(1, 4), at(3, 5), at(3, 6), at(3, 7)],
            vec![at(1, 1), at(1, 2), at(1, 3), at(2, 4)],
            6,
        ),
    ];
    for (new, dead, last_lost) in cases {
        let new = log(&new);
        let dead = log(&dead);
        assert_repaired(damaged(1, without(&new, 3..=last_lost), last_lost), &new, |to, after, upto, most| match to {
            MemberId(2) => (after, dead.iter().filter(|entry| entry.previous >= after).cloned().collect()),
            _ => answer_from_full_log(&new, after, upto, most),
        });
    }
}

#[test]
fn a_log_with_a_lost_tail_is_abandoned_only_when_a_majority_is_serving() {
    let with_a_gap = without(&nine_entries()[..7], 3..=4);
    for (entries, last_lost) in
        [(nine_entries()[..6].to_vec(), 9), (Vec::new(), 9), (nine_entries(), 9), (with_a_gap, 9)]
    {
        let mut repair = repair(damaged(1, entries, last_lost));
        for turn in 0..20 {
            let (to, _, upto) = sent_request(&mut repair, turn * TIMEOUT).expect("it never ends");
            assert_eq!(upto, None, "the end of the log is unknown");
            let answer = Message::Kept { upto, previous: at(1, 6), entries: Vec::new(), serves: false };
            deliver(&mut repair, to.0, answer);
            assert_eq!(repair.take_verdict(), None);
        }
        let answer = Message::Kept { upto: None, previous: at(1, 6), entries: Vec::new(), serves: true };
        deliver(&mut repair, 2, answer);
        assert!(is_abandoned(&mut repair));
    }
}

#[test]
fn a_store_is_abandoned_after_many_useless_answers_from_an_active_primary() {
    let mut repair = repair(damaged(1, without(&nine_entries(), 4..=6), 6));
    let nothing = |serves| kept(at(1, 6), at(1, 3), &[], serves);
    for turn in 0..u64::from(USELESS_ANSWERS_MAX) * 2 {
        let (to, ..) = sent_request(&mut repair, turn * TIMEOUT).expect("it asks in turn");
        deliver(&mut repair, to.0, nothing(to == MemberId(2)));
        assert_eq!(repair.take_verdict(), None, "turn {turn}");
    }
    sent_request(&mut repair, 1_000 * TIMEOUT);
    deliver(&mut repair, 3, nothing(false));
    assert_eq!(repair.take_verdict(), None);
    deliver(&mut repair, 2, nothing(true));
    assert!(is_abandoned(&mut repair));
}

#[test]
fn a_store_is_not_abandoned_when_no_member_answers() {
    let nine = nine_entries();
    for silence in 1_000..1_004 {
        let mut repair = repair(damaged(1, without(&nine, 6..=7), 7));
        for turn in 0..silence {
            sent_request(&mut repair, turn * TIMEOUT).expect("it continues to ask");
        }
        // Then the others come back, and member 2 is serving. Its log starts after op 4.
        let verdict = (silence..silence + 100).find_map(|turn| {
            let (to, after, upto) = sent_request(&mut repair, turn * TIMEOUT)?;
            let is_known = to == MemberId(2) && after.op >= 4;
            let between =
                nine.iter().filter(|entry| is_known && entry.viewstamp > after && Some(entry.viewstamp) <= upto);
            let answer = kept(upto?, after, &between.cloned().collect::<Vec<_>>(), to == MemberId(2));
            deliver(&mut repair, to.0, answer);
            repair.take_verdict()
        });
        assert_matches!(verdict, Some(Verdict::Whole(_)), "{silence} unanswered requests: {verdict:?}");
    }
}

#[test]
fn outdated_answers_do_not_count_as_useless() {
    let nine = nine_entries();
    let mut repair = repair(damaged(1, without(&without(&nine, 7..=7), 4..=4), 7));
    sent_request(&mut repair, 0);
    deliver(&mut repair, 2, kept(at(1, 4), at(1, 3), &nine[3..4], true));
    for _ in 0..100 {
        // The network duplicates the message.
        deliver(&mut repair, 2, kept(at(1, 4), at(1, 3), &nine[3..4], true));
    }
    assert_eq!(repair.take_verdict(), None);
    assert_eq!(repair.first_gap(), Some((at(1, 6), at(1, 7))));
}

/// Otherwise two members with two gaps each could wait for each other forever.
#[test]
fn an_answer_that_ends_after_the_first_gap_fills_it() {
    let nine = nine_entries();
    let mut repair = repair(damaged(1, without(&without(&nine, 8..=8), 4..=4), 8));
    sent_request(&mut repair, 0);
    // Asks from an earlier viewstamp, over both gaps. The other member has lost op 7.
    deliver(&mut repair, 2, kept(at(1, 8), at(1, 2), &nine[2..6], false));
    assert_eq!(repair.first_gap(), Some((at(1, 7), at(1, 8))));
    deliver(&mut repair, 2, kept(at(1, 8), at(1, 7), &nine[7..8], false));
    assert_matches!(repair.take_verdict(), Some(Verdict::Whole(_)));
    assert_eq!(repair.into_stored_state().entries, nine);
}

#[test]
fn a_log_without_its_beginning_continues_from_the_snapshot() {
    let nine = nine_entries();
    let mut broken = damaged(1, without(&nine, 1..=6), 6);
    broken.recovered.snapshot = Some(Arc::new(SnapshotImage::new(at(1, 4))));
    let mut repair = repair(broken);
    assert_eq!(sent_request(&mut repair, 0), Some((MemberId(2), at(1, 4), Some(at(1, 6)))));
    deliver(&mut repair, 2, kept(at(1, 6), at(1, 4), &nine[4..6], false));
    assert_matches!(repair.take_verdict(), Some(Verdict::Whole(entries)) if entries.len() == 5);
}

#[test]
fn only_a_later_view_of_a_member_adds_members_to_ask() {
    let mut repair = repair(damaged(1, without(&nine_entries(), 4..=6), 6));
    let known = repair.last_view().expect("its store has one").clone();
    let view = |number, member: u64| {
        let mut view = known.clone();
        view.number = number;
        let slot = Slot { member: MemberId(member), incarnation: Incarnation(member.into()), ..view.slots[2].clone() };
        view.slots.push(slot);
        Message::Paxos(paxos::Message::Decided { value: view })
    };
    deliver(&mut repair, 2, view(1, 8));
    deliver(&mut repair, 7, view(6, 9));
    deliver(&mut repair, 2, view(5, 4));
    let mut whom: Vec<u64> =
        (0..6).filter_map(|turn| Some(sent_request(&mut repair, turn * RETRANSMIT)?.0.0)).collect();
    whom.sort_unstable();
    whom.dedup();
    assert_eq!((whom, repair.last_view().map(|view| view.number)), (vec![2, 3, 4], Some(5)));
}

/// Asks the others, one request at a time, until the repair finishes.
fn run_repair(
    repair: &mut Repair,
    answer: impl Fn(MemberId, Viewstamp, Viewstamp) -> (Viewstamp, Vec<Entry>),
) -> Option<Verdict> {
    for turn in 0..200 {
        let mut question = sent_request(repair, turn * RETRANSMIT);
        while let Some((to, after, Some(upto))) = question {
            let (previous, entries) = answer(to, after, upto);
            question = match deliver(repair, to.0, kept(upto, previous, &entries, false)) {
                Some(Message::FetchLost { after, upto }) => Some((to, after, upto)),
                _ => None,
            };
        }
        if let Some(verdict) = repair.take_verdict() {
            return Some(verdict);
        }
    }
    None
}

/// Repairs the log with answers of at most 1, 2 or 9 entries, which is the last argument of
/// `answer`. The result must be `expected`.
fn assert_repaired(
    damaged: Damaged,
    expected: &[Entry],
    answer: impl Fn(MemberId, Viewstamp, Viewstamp, usize) -> (Viewstamp, Vec<Entry>),
) {
    for most in [1, 2, 9] {
        let mut repair = repair(damaged.clone());
        let verdict = run_repair(&mut repair, |to, after, upto| answer(to, after, upto, most));
        assert_matches!(verdict, Some(Verdict::Whole(_)), "{most} at a time: {:?}", repair.status().waits_for);
        assert_eq!(repair.into_stored_state().entries, expected);
    }
}

/// The answer of a member with a complete log, with at most `most` entries.
fn answer_from_full_log(log: &[Entry], after: Viewstamp, upto: Viewstamp, most: usize) -> (Viewstamp, Vec<Entry>) {
    let on_log = |viewstamp| viewstamp == Viewstamp::default() || log.iter().any(|entry| entry.viewstamp == viewstamp);
    let before = log.iter().map(|entry| entry.viewstamp).filter(|viewstamp| *viewstamp <= after).max();
    let previous = if on_log(after) { after } else { before.unwrap_or_default() };
    let between =
        log.iter().filter(|entry| on_log(upto) && entry.viewstamp.op > previous.op && entry.viewstamp <= upto);
    (previous, between.take(most).cloned().collect())
}

#[test]
fn a_repair_asks_from_an_earlier_viewstamp_if_the_logs_differ_before_the_gap() {
    // A lost record had replaced 4 to 6 of view 2 by 4 and 5 of view 1.
    let new = log(&[at(1, 1), at(1, 2), at(1, 3), at(1, 4), at(1, 5), at(3, 6), at(3, 7)]);
    let old = log(&[at(1, 1), at(1, 2), at(1, 3), at(2, 4), at(2, 5)]);
    let damaged = damaged(1, [&old[..], &new[6..]].concat(), 6);
    assert_repaired(damaged, &new, |_, after, upto, most| answer_from_full_log(&new, after, upto, most));
}

#[test]
fn a_gap_in_truncated_entries_is_filled_with_the_next_gap() {
    // The first of ops 4 to 6 of view 1 is lost, and so is everything that replaced them.
    let new = log(&[at(1, 1), at(1, 2), at(1, 3), at(2, 4), at(2, 5), at(2, 6), at(2, 7)]);
    let old = log(&[at(1, 1), at(1, 2), at(1, 3), at(1, 4), at(1, 5), at(1, 6)]);
    let damaged = damaged(1, [&old[..3], &old[4..], &new[6..]].concat(), 6);
    assert_repaired(damaged, &new, |_, after, upto, most| answer_from_full_log(&new, after, upto, most));
}

#[test]
fn duplicate_answers_count_once() {
    // Like the test of a repair that asks from an earlier viewstamp, but the member that can help is the primary.
    let new = log(&[at(1, 1), at(1, 2), at(1, 3), at(1, 4), at(1, 5), at(3, 6), at(3, 7)]);
    let old = log(&[at(1, 1), at(1, 2), at(1, 3), at(2, 4), at(2, 5)]);
    let mut repair = repair(damaged(1, [&old[..], &new[6..]].concat(), 6));
    for turn in 0..100 {
        let Some((to, after, Some(upto))) = sent_request(&mut repair, turn * TIMEOUT) else { break };
        // Member 2's log starts after op 2 and has nothing from view 2.
        let is_known = to == MemberId(2) && after.op >= 2 && after.view != 2;
        let between = new.iter().filter(|entry| is_known && entry.viewstamp > after && entry.viewstamp <= upto);
        let answer = kept(upto, after, &between.cloned().collect::<Vec<_>>(), to == MemberId(2));
        for _ in 0..2 {
            deliver(&mut repair, to.0, answer.clone());
        }
        match repair.take_verdict() {
            Some(verdict) => return assert_matches!(verdict, Verdict::Whole(_), "turn {turn}: {verdict:?}"),
            None => continue,
        }
    }
    panic!("{:?}", repair.status().waits_for);
}

/// Member 3 knows the end of the first gap, but not of the last.
#[test]
fn a_member_whose_log_ends_between_two_gaps_fills_the_first() {
    let all = log(&[at(1, 1), at(1, 2), at(3, 3), at(3, 4), at(3, 5), at(3, 6), at(3, 7), at(3, 8), at(3, 9)]);
    let dropped = entry(at(1, 2), at(2, 3));
    let mut repair = repair(damaged(1, [&all[..2], &[dropped], &all[4..6], &all[7..]].concat(), 7));
    let questions = std::cell::Cell::new(0);
    let verdict = run_repair(&mut repair, |to, after, upto| match to {
        // At first, member 3 is behind.
        _ if to == MemberId(3) && questions.replace(questions.get() + 1) < 9 => (after, Vec::new()),
        // This member is damaged too and has neither 4 nor 5.
        MemberId(2) => {
            let (previous, entries) = answer_from_full_log(&all, after, upto, 9);
            (previous, entries.into_iter().take_while(|entry| entry.viewstamp.op < 4).collect())
        }
        _ => answer_from_full_log(&all[..6], after, upto, 9),
    });
    assert_eq!(
        (verdict, repair.first_gap()),
        (None, Some((at(3, 6), at(3, 7)))),
        "only the entry that no member has is missing"
    );
}

#[test]
fn slow_answers_are_used() {
    let nine = nine_entries();
    let mut repair = repair(damaged(1, without(&nine, 2..=8), 8));
    let mut on_their_way = std::collections::VecDeque::new();
    for turn in 0..200 {
        if let Some((to, after, Some(upto))) = sent_request(&mut repair, turn * RETRANSMIT) {
            on_their_way.push_back((turn + 7, to, after, upto));
        }
        while on_their_way.front().is_some_and(|(due, ..)| *due <= turn) {
            let (_, to, after, upto) = on_their_way.pop_front().expect("looked at");
            let (previous, entries) = answer_from_full_log(&nine, after, upto, 2);
            let next = deliver(&mut repair, to.0, kept(upto, previous, &entries, to == MemberId(2)));
            if let Some(Message::FetchLost { after, upto: Some(upto) }) = next {
                on_their_way.push_back((turn + 7, to, after, upto));
            }
        }
        if let Some(verdict) = repair.take_verdict() {
            assert_matches!(verdict, Verdict::Whole(_), "a primary serves, but the others have all that is lost");
            return assert_eq!(repair.into_stored_state().entries, nine);
        }
    }
    panic!("{:?}", repair.status().waits_for);
}
