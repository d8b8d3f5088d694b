//! Members of a ring whose messages and clock a test controls.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;

use crate::core::ring::{MemoryId, Mirror, Ring, RingMember, RingMessage, RingOutput};
use crate::{ClusterId, Identity, Incarnation, Kind, MemberId, Micros, Slot, SlotState, Timing, View, Viewstamp};

const TICK: Micros = 10_000;

pub(super) fn stamp(view: u64, op: u64) -> Viewstamp {
    Viewstamp { view, op }
}

pub(super) fn ids(members: &[u64]) -> Vec<MemberId> {
    members.iter().copied().map(MemberId).collect()
}

/// What survives a process restart.
#[derive(Clone, Copy)]
struct PersistentState {
    memory: MemoryId,
    mirror: Option<Mirror>,
    stored: Viewstamp,
}

pub(super) struct Script {
    now: Micros,
    view: View,
    members: BTreeMap<u64, RingMember>,
    persistent: BTreeMap<u64, PersistentState>,
    bounds: BTreeMap<u64, Option<Viewstamp>>,
    waiting: VecDeque<(u64, u64, RingMessage)>,
    /// Disconnected members.
    isolated: BTreeSet<u64>,
    delivered: usize,
}

impl Script {
    /// A cluster whose members all run and have the same log, with member 1 as primary.
    pub(super) fn all_running(count: u64) -> Script {
        let mut script = Script::with(count, |_| {});
        script.advance_ms(300);
        script.expect_ring(&(1..=count).collect::<Vec<_>>());
        script.delivered = 0;
        script
    }

    pub(super) fn with(count: u64, change: impl Fn(&mut Slot)) -> Script {
        let slot = |id: u64| Slot {
            member: MemberId(id),
            incarnation: Incarnation(u128::from(id)),
            address: String::new(),
            kind: Kind::Replica,
            state: SlotState::InSync,
        };
        let mut slots: Vec<_> = (1..=count).map(slot).collect();
        slots.iter_mut().for_each(change);
        let view = View { number: 1, parent: 0, cluster: ClusterId(1), primary: MemberId(1), slots };
        let mut script = Script {
            now: 1_000_000,
            view,
            members: BTreeMap::new(),
            persistent: BTreeMap::new(),
            bounds: BTreeMap::new(),
            waiting: VecDeque::new(),
            isolated: BTreeSet::new(),
            delivered: 0,
        };
        for id in 1..=count {
            script
                .persistent
                .insert(id, PersistentState { memory: MemoryId(100 * id), mirror: None, stored: Viewstamp::default() });
            script.start(id, false);
        }
        script.store_all(stamp(1, 10));
        script
    }

    /// Starts a member's process. With `is_host`, its host was restarted too, so it has a new
    /// memory.
    pub(super) fn start(&mut self, id: u64, is_host: bool) {
        let kept = self.persistent.get_mut(&id).expect("a member");
        if is_host {
            kept.memory.0 += 1;
        }
        let PersistentState { memory, mirror, stored } = *kept;
        let slot = self.view.slot(MemberId(id)).expect("a member");
        let me = Identity { member: slot.member, incarnation: slot.incarnation };
        let member = RingMember::new(me, memory, mirror, stored, Timing::default());
        self.bounds.insert(id, member.first_bound());
        self.members.insert(id, member);
        self.step(id, |member, now, view, out| member.enter(now, view, out));
    }

    pub(super) fn kill(&mut self, id: u64) {
        self.members.remove(&id).expect("it runs");
    }

    pub(super) fn notify_gone(&mut self, id: u64, gone: u64) {
        self.step(id, |member, now, _, out| member.on_gone(now, MemberId(gone), out));
    }

    /// The replica's log has grown, but the ring hears of it only with the next input.
    pub(super) fn store_without_notifying(&mut self, id: u64, stored: Viewstamp) {
        self.persistent.get_mut(&id).expect("a member").stored = stored;
    }

    pub(super) fn store(&mut self, id: u64, stored: Viewstamp) {
        self.store_without_notifying(id, stored);
        self.step(id, |member, now, _, out| member.on_stored(now, stored, out));
    }

    /// The logs of all running members have grown to this viewstamp.
    pub(super) fn store_all(&mut self, stored: Viewstamp) {
        for id in self.running_members() {
            self.store(id, stored);
        }
        self.deliver();
    }

    pub(super) fn replace(&mut self, id: u64) {
        let slot = self.view.slots.iter_mut().find(|slot| slot.member == MemberId(id)).expect("a member");
        slot.incarnation.0 += 1000;
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.view.slots.retain(|slot| slot.member != MemberId(id));
    }

    /// All running members enter the next view.
    pub(super) fn enter(&mut self, number: u64, primary: u64) {
        self.view.number = number;
        self.view.primary = MemberId(primary);
        for id in self.running_members() {
            self.step(id, |member, now, view, out| member.enter(now, view, out));
        }
    }

    pub(super) fn isolate(&mut self, apart: &[u64]) {
        self.isolated = apart.iter().copied().collect();
    }

    pub(super) fn heal(&mut self) {
        self.isolated.clear();
    }

    /// Sends a ring that differs from the member's own.
    pub(super) fn send_ring(&mut self, from: u64, to: u64, ring: Ring) {
        let PersistentState { memory, stored, .. } = self.persistent[&from];
        self.send_message(from, to, RingMessage { ring, memory, stored });
    }

    pub(super) fn send_message(&mut self, from: u64, to: u64, word: RingMessage) {
        self.waiting.push_back((from, to, word));
    }

    pub(super) fn waiting(&self) -> Vec<(u64, u64)> {
        self.waiting.iter().map(|(from, to, _)| (*from, *to)).collect()
    }

    pub(super) fn drop_waiting(&mut self) {
        self.waiting.clear();
    }

    /// Delivers all messages, and any that they trigger.
    pub(super) fn deliver(&mut self) {
        for _ in 0..10_000 {
            let Some((from, to, word)) = self.waiting.pop_front() else { return };
            self.deliver_message(from, to, word);
        }
        panic!("words without end");
    }

    /// Like [`Script::deliver`], but returns the number of rounds. Each round delivers what the previous one sent.
    pub(super) fn deliver_in_rounds(&mut self) -> usize {
        for round in 0..100 {
            if self.waiting.is_empty() {
                return round;
            }
            for (from, to, word) in std::mem::take(&mut self.waiting) {
                self.deliver_message(from, to, word);
            }
        }
        panic!("words without end");
    }

    /// Delivers one member's waiting messages, but not those that they trigger.
    pub(super) fn deliver_to(&mut self, id: u64) {
        let (now, later) = std::mem::take(&mut self.waiting).into_iter().partition(|(_, to, _)| *to == id);
        self.waiting = later;
        for (from, to, word) in now {
            self.deliver_message(from, to, word);
        }
    }

    fn deliver_message(&mut self, from: u64, to: u64, word: RingMessage) {
        let is_cut = self.isolated.contains(&from) != self.isolated.contains(&to);
        let is_listed = self.view.slot(MemberId(from)).is_some();
        if self.members.contains_key(&to) && !is_cut && is_listed {
            self.delivered += 1;
            let stored = self.persistent[&to].stored;
            self.step(to, |member, now, _, out| member.on_message(now, MemberId(from), word, stored, out));
        }
    }

    pub(super) fn advance_ms(&mut self, ms: u64) {
        self.deliver();
        for _ in 0..ms * 1000 / TICK {
            self.now += TICK;
            for id in self.running_members() {
                self.step(id, |member, now, _, out| member.on_tick(now, out));
            }
            self.deliver();
        }
    }

    fn step(&mut self, id: u64, step: impl FnOnce(&mut RingMember, Micros, &View, &mut RingOutput)) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let mut out = RingOutput::default();
        step(member, self.now, &self.view, &mut out);
        let kept = self.persistent.get_mut(&id).expect("a member");
        if let Some(mirror) = out.mirror {
            kept.mirror = mirror;
        }
        if let Some(bound) = out.bound {
            assert_eq!(bound.is_some(), kept.mirror.is_some(), "a bound rests on a record");
            self.bounds.insert(id, bound);
        }
        self.waiting.extend(out.send.into_iter().map(|(to, word)| (id, to.0, word)));
    }

    /// Three seconds of random events.
    pub(super) fn run_random_events(&mut self, seed: u64) {
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let count = self.view.slots.len() as u64;
        let mut op = 10;
        for _ in 0..300 {
            let id = random.random_range(1..=count);
            match random.random_range(0..12) {
                0 if self.running_members().len() > 1 && id != 1 && self.members.contains_key(&id) => {
                    self.kill(id);
                    let other = random.random_range(1..=count);
                    self.notify_gone(other, id);
                }
                1 if !self.members.contains_key(&id) => self.start(id, random.random()),
                2 => self.isolate(&[id, random.random_range(1..=count)]),
                3 => self.heal(),
                4..=6 => {
                    op += random.random_range(1..2000);
                    self.store(id, stamp(1, op));
                }
                7 => self.waiting.retain(|_| random.random()),
                _ => self.deliver(),
            }
            self.now += TICK;
            for id in self.running_members() {
                self.step(id, |member, now, _, out| member.on_tick(now, out));
            }
        }
        self.heal();
        self.store_all(stamp(1, op + 1));
    }

    pub(super) fn running_members(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    pub(super) fn delivered(&self) -> usize {
        self.delivered
    }

    pub(super) fn mirror(&self, id: u64) -> Option<Mirror> {
        self.persistent[&id].mirror
    }

    pub(super) fn bound(&self, id: u64) -> Option<Viewstamp> {
        self.bounds[&id]
    }

    pub(super) fn memory_of(&self, id: u64) -> Mirror {
        Mirror { member: MemberId(id), memory: self.persistent[&id].memory }
    }

    pub(super) fn ring(&self, id: u64) -> Ring {
        self.members[&id].ring.clone()
    }

    pub(super) fn initiator(&self, id: u64) -> MemberId {
        self.ring(id).initiator
    }

    /// Checks that all running members have this ring.
    pub(super) fn expect_ring(&self, members: &[u64]) {
        self.expect_ring_of(&self.running_members(), members);
    }

    pub(super) fn expect_ring_of(&self, whose: &[u64], members: &[u64]) {
        for id in whose {
            assert_eq!(self.ring(*id).members, ids(members), "member {id}: {:?}", self.ring(*id));
        }
    }
}
