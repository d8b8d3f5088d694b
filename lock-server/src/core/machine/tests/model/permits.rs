//! The model of semaphores and marks, random ops for them, and the comparison of all listings.

use std::collections::BTreeMap;

use lock_protocol::{
    Command, FencingToken, ForceRelease, ForcedGrant, Listed, Listing, LockName, Mark, Marked, Mode, Notice, Outcome,
    Period, PermitEntry, PermitSize, RequestNumber, Resource, SessionId, SetMark,
};

use super::LIMITS;
use super::reference::{Model, ModelEntry, cap_us, limit_reached, no_entries_left};
use super::run::Run;
use crate::core::machine::{Op, Reply};

/// Cost of a permit or a mark, in entries.
pub(super) const PERMIT_ENTRIES: usize = 4;

#[derive(Clone, Debug)]
pub(super) struct ModelPermit {
    name: LockName,
    token: u64,
    pub(super) session: u64,
    acquire: u64,
    size: PermitSize,
    /// Set while the permit counts against the limit.
    slot: Option<u32>,
    /// If it was forcibly released, the time until which it still counts.
    pub(super) forced_until_us: Option<u64>,
}

impl ModelPermit {
    fn waits(&self) -> bool {
        self.slot.is_none() && self.forced_until_us.is_none()
    }
}

impl Model {
    fn slot_for(&self, name: &LockName, size: PermitSize) -> Option<u32> {
        let holders = || self.permits.iter().filter(|permit| permit.name == *name && permit.slot.is_some());
        let used: u32 = holders().map(|permit| permit.size.weight()).sum();
        if used + size.weight() > size.limit() {
            return None;
        }
        (0..).find(|slot| holders().all(|permit| permit.slot != Some(*slot)))
    }

    fn grant_permits(&mut self, name: &LockName) {
        while let Some(at) = self.permits.iter().position(|permit| permit.name == *name && permit.waits())
            && let ModelPermit { session, acquire, token, size, .. } = self.permits[at]
            && let Some(slot) = self.slot_for(name, size)
            && self.is_live(session)
        {
            self.permits[at].slot = Some(slot);
            let notice = Notice::PermitGranted { acquire: RequestNumber(acquire), token: FencingToken(token), slot };
            self.permit_notices.push((SessionId(session), notice));
        }
    }

    pub(super) fn acquire_permit(
        &mut self,
        session: u64,
        acquire: u64,
        name: &LockName,
        size: PermitSize,
        wait: bool,
    ) -> Outcome {
        let is_first = !self.permits.iter().any(|permit| permit.name == *name && permit.waits());
        let slot = if is_first { self.slot_for(name, size) } else { None };
        if slot.is_none() && !wait {
            return Outcome::NoPermit;
        }
        if self.permits.iter().filter(|permit| permit.session == session).count() as u64 >= LIMITS.waiters_per_session {
            return limit_reached("permits that a session holds or waits for", LIMITS.waiters_per_session);
        }
        if !self.has_room_for(PERMIT_ENTRIES) {
            return no_entries_left();
        }
        let name = name.clone();
        let token = self.op;
        self.permits.push(ModelPermit { name, token, session, acquire, size, slot, forced_until_us: None });
        self.permit_outcome(session, acquire)
    }

    pub(super) fn permit_outcome(&self, session: u64, acquire: u64) -> Outcome {
        let permit = self.permits.iter().find(|permit| (permit.session, permit.acquire) == (session, acquire));
        match permit.filter(|permit| permit.forced_until_us.is_none()) {
            None => Outcome::Gone,
            Some(&ModelPermit { slot: Some(slot), token, .. }) => {
                Outcome::PermitGranted { token: FencingToken(token), slot }
            }
            Some(_) => Outcome::Queued,
        }
    }

    pub(super) fn release_permit(&mut self, session: u64, name: &LockName, acquire: u64) {
        let is_it = |permit: &ModelPermit| (permit.session, permit.acquire, &permit.name) == (session, acquire, name);
        if let Some(at) = self.permits.iter().position(is_it) {
            self.permits.remove(at);
            self.grant_permits(name);
        }
    }

    pub(super) fn drop_permits(&mut self, session: u64) {
        let mut own: Vec<_> = self.permits.iter().filter(|permit| permit.session == session).cloned().collect();
        own.sort_by_key(|permit| permit.acquire);
        for permit in &own {
            self.release_permit(session, &permit.name, permit.acquire);
        }
    }

    pub(super) fn force_permit(&mut self, force: &ForceRelease) -> Reply {
        let is_it = |permit: &ModelPermit| {
            (permit.token, &permit.name) == (force.token.0, &force.name)
                && permit.slot.is_some()
                && self.is_live(permit.session)
        };
        let Some(at) = self.permits.iter().position(is_it) else { return Reply::Forced(Vec::new()) };
        let ModelPermit { session, acquire, forced_until_us, .. } = self.permits[at];
        let lease_us = self.session(session).lease_us;
        let until_us = *self.permits[at].forced_until_us.get_or_insert(self.now_us + lease_us + cap_us(lease_us));
        if forced_until_us.is_none() {
            let notice = Notice::PermitForced { name: force.name.clone(), acquire: RequestNumber(acquire) };
            self.permit_notices.push((SessionId(session), notice));
        }
        if force.now {
            self.permits[at].slot = None;
            self.grant_permits(&force.name);
        }
        let withheld_ms = (!force.now).then(|| until_us.saturating_sub(self.now_us) / 1000);
        Reply::Forced(vec![ForcedGrant { session: SessionId(session), withheld_ms }])
    }

    pub(super) fn free_due_permits(&mut self) {
        let blocked = self.permits.iter().enumerate().filter(|(_, permit)| permit.slot.is_some());
        let blocked = blocked.filter_map(|(at, permit)| Some((permit.forced_until_us?, at)));
        let mut due: Vec<_> = blocked.filter(|(until_us, _)| *until_us <= self.now_us).collect();
        due.sort_unstable();
        for (_, at) in due {
            self.permits[at].slot = None;
            self.grant_permits(&self.permits[at].name.clone());
        }
    }

    /// Runs are too short for a mark to expire.
    pub(super) fn set_mark(&mut self, set: &SetMark) -> Marked {
        let SetMark { session, ref name, token, number, period, started_ms, only_check } = *set;
        let is_it = |held: &ModelEntry| {
            (held.session, held.token, &held.name, held.mode) == (session.0, token.0, name, Mode::Exclusive)
        };
        if !self.held.iter().any(is_it) || !self.is_live(session.0) || self.forced(session.0, name).is_some() {
            return Marked::NotHeld;
        }
        match self.marks.get(name) {
            Some((mark, of)) if mark.session == session && *of == number => return Marked::Yours,
            Some((mark, _)) if mark.period.until_ms() > period.from_ms() => return Marked::Taken(mark.clone()),
            None if !self.has_room_for(PERMIT_ENTRIES) => {
                let Outcome::LimitReached { limit } = no_entries_left() else { unreachable!("it is a limit") };
                return Marked::LimitReached { limit };
            }
            _ => {}
        }
        if !only_check {
            let mark = Mark {
                name: name.clone(),
                period,
                started_ms,
                session,
                client: String::default(),
                host: String::default(),
                pid: 0,
                token,
            };
            self.marks.insert(name.clone(), (mark, number));
        }
        Marked::Yours
    }

    pub(super) fn delete_mark(&mut self, name: &LockName, token: FencingToken) -> Option<Mark> {
        self.marks.get(name).filter(|(mark, _)| mark.token == token)?;
        self.marks.remove(name).map(|(mark, _)| mark)
    }
}

/// What a watcher knows about the permits: the slot of each, by name and token.
pub(super) type PermitView = BTreeMap<(LockName, u64), Option<u32>>;

impl Run {
    fn any_semaphore(&mut self) -> LockName {
        LockName::new(self.random.below(2).to_string()).expect("a name")
    }

    /// An acquire, a release of one of the session's own permits, or a release of a number near the current one.
    pub(super) fn any_permit_command(&mut self, session: u64, number: u64) -> Command {
        let own: Vec<_> = self.model.permits.iter().filter(|permit| permit.session == session).cloned().collect();
        match own.get(self.random.below(4) as usize) {
            Some(permit) => {
                Command::ReleasePermit { name: permit.name.clone(), acquire: RequestNumber(permit.acquire) }
            }
            None if self.random.one_in(8) => {
                let acquire = RequestNumber((number + self.random.below(6)).saturating_sub(3));
                Command::ReleasePermit { name: self.any_semaphore(), acquire }
            }
            None => {
                let limit = 1 + self.random.below(5) as u32;
                let weight = if self.random.one_in(3) { 1 + self.random.below(limit.into()) as u32 } else { 1 };
                let size = PermitSize::new(limit, weight).expect("within the limit");
                Command::AcquirePermit { name: self.any_semaphore(), size, wait: !self.random.one_in(5) }
            }
        }
    }

    /// A forced release of a permit, or a change to a mark.
    pub(super) fn any_permit_op(&mut self) -> Option<Op> {
        let at = self.random.below(4) as usize;
        Some(match self.random.below(4) {
            0 => {
                let ModelPermit { name, token, .. } = self.model.permits.get(at)?.clone();
                Op::ForcePermit(ForceRelease { name, token: FencingToken(token), now: self.random.one_in(3) })
            }
            1 => {
                let (mark, _) = self.model.marks.values().nth(at / 2)?;
                Op::DeleteMark { name: mark.name.clone(), token: FencingToken(mark.token.0 + at as u64 / 3) }
            }
            _ => {
                let ModelEntry { name, session, token, .. } = self.model.held.get(at)?.clone();
                let from_ms = self.model.op / 50 + self.random.below(4);
                Op::SetMark(SetMark {
                    session: SessionId(session),
                    name,
                    token: FencingToken(token - u64::from(self.random.one_in(10))),
                    number: self.random.below(4),
                    period: Period::new(from_ms, from_ms + 1 + self.random.below(3)).expect("not empty"),
                    started_ms: self.model.op,
                    only_check: self.random.one_in(4),
                })
            }
        })
    }

    fn listed_permits(&self) -> Vec<PermitEntry> {
        let mut all: Vec<PermitEntry> = Vec::new();
        loop {
            let after = all.last().map(|last| (last.name.clone(), last.token));
            let listing = Listing::Permits { prefix: String::new(), after, watch: false };
            let Listed::Permits { permits, more, .. } = self.primary.list(&listing) else { panic!("another page") };
            all.extend(permits);
            if !more {
                return all;
            }
        }
    }

    /// Compares the permits, their changes (L26), their notices and the marks with the model.
    pub(super) fn check_permits(&mut self) {
        let listed = self.model.permits.iter().filter(|permit| permit.slot.is_some() || permit.waits());
        let expected: PermitView = listed.map(|permit| ((permit.name.clone(), permit.token), permit.slot)).collect();
        let listed = self.listed_permits().into_iter().map(|permit| ((permit.name, permit.token.0), permit.slot));
        assert_eq!(listed.collect::<Vec<_>>(), expected.clone().into_iter().collect::<Vec<_>>());
        for event in self.primary.take_permit_changes() {
            let key = (event.permit.name, event.permit.token.0);
            if event.change.is_end() {
                assert!(self.permit_view.remove(&key).is_some(), "{key:?} ends twice");
            } else {
                self.permit_view.insert(key, event.permit.slot);
            }
        }
        assert_eq!(self.permit_view, expected, "after {:?}", self.last_op);
        for session in self.model.sessions.iter().filter(|session| !session.dead) {
            let forced = self.model.permits.iter().filter(|permit| permit.session == session.id);
            let forced = forced.filter(|permit| permit.forced_until_us.is_some());
            let forced = forced.map(|permit| Notice::PermitForced {
                name: permit.name.clone(),
                acquire: RequestNumber(permit.acquire),
            });
            let (notices, _) = self.primary.revokes_of(SessionId(session.id), 1000);
            assert!(notices.into_iter().filter(|notice| matches!(notice, Notice::PermitForced { .. })).eq(forced));
        }
        let after = self.model.marks.keys().next().cloned();
        let marks = self.model.marks.values().skip(1).map(|(mark, _)| mark.clone()).collect();
        assert_eq!(
            self.primary.list(&Listing::Marks { prefix: String::new(), after }),
            Listed::Marks { marks, more: false }
        );
        self.check_waits();
    }

    /// Checks that the pages of waits together list every holder and waiter of every contended resource exactly once.
    fn check_waits(&self) {
        let mut listed = Vec::new();
        let mut after = None;
        loop {
            let page = self.primary.list(&Listing::Waits { prefix: String::new(), after });
            let Listed::Waits { queues, next } = page else { panic!("another page") };
            for queue in queues {
                let parties =
                    queue.holders.iter().map(|it| (false, it)).chain(queue.waiters.iter().map(|it| (true, it)));
                listed.extend(parties.map(|(waits, party)| (queue.resource.clone(), waits, party.session.0)));
            }
            after = next;
            if after.is_none() {
                break;
            }
        }
        let lock = |waits| move |entry: &ModelEntry| (Resource::Lock(entry.name.clone()), waits, entry.session);
        let mut expected: Vec<_> = self.model.held.iter().map(lock(false)).collect();
        expected.sort();
        expected.extend(self.model.queue.iter().map(lock(true)));
        let permits = self.model.permits.iter().filter(|permit| permit.slot.is_some() || permit.waits());
        expected
            .extend(permits.map(|permit| (Resource::Semaphore(permit.name.clone()), permit.waits(), permit.session)));
        let contended: Vec<_> = expected.iter().filter(|(_, waits, _)| *waits).map(|(of, ..)| of.clone()).collect();
        expected.retain(|(resource, ..)| contended.contains(resource));
        expected.sort_by_key(|(resource, ..)| resource.clone());
        assert_eq!(listed, expected);
    }
}
