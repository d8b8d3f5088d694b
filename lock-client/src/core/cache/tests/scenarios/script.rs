//! A lock with its outbox and its effects, for tests that spell out each event.

use lock_protocol::{Command, FencingToken, LockName, Mode, Outcome, RequestNumber, Requeued};

use crate::core::cache::{CachedLock, Effect, Step, WaiterId};
use crate::core::outbox::Outbox;

const NAME: &str = "orders/42";
/// No guard has reported being valid beyond this time.
pub(super) const VALID_UNTIL_NS: u64 = 1_000;

pub(super) struct Script {
    pub(super) lock: CachedLock<char>,
    pub(super) outbox: Outbox,
    pub(super) now_ns: u64,
    pub(super) live: bool,
    pub(super) effects: Vec<Effect<char>>,
}

impl Script {
    pub(super) fn new() -> Self {
        let lock = CachedLock::new(LockName::new(NAME).expect("a name"), 0);
        Script { lock, outbox: Outbox::new(), now_ns: 1, live: true, effects: Vec::new() }
    }

    /// A cached lock with this grant, previously held by user 'a'.
    pub(super) fn cached(mode: Mode, token: u64) -> Self {
        let mut script = Script::new();
        script.wait('a', mode);
        let number = script.sent_one().0;
        script.outcome(number, granted(token, false));
        assert_eq!(script.served(), ['a']);
        script.end();
        script
    }

    pub(super) fn step<R>(&mut self, act: impl FnOnce(&mut CachedLock<char>, &mut Step<'_, char>) -> R) -> R {
        let mut step =
            Step { now_ns: self.now_ns, live: self.live, outbox: &mut self.outbox, effects: &mut self.effects };
        act(&mut self.lock, &mut step)
    }

    pub(super) fn wait(&mut self, waiter: char, mode: Mode) -> WaiterId {
        self.step(|lock, step| lock.wait(mode, waiter, step))
    }

    pub(super) fn leave(&mut self, id: WaiterId) -> bool {
        self.step(|lock, step| lock.leave(id, step))
    }

    pub(super) fn end(&mut self) {
        if !self.lock.end_cached(self.lock.term(), FencingToken(u64::MAX)) {
            self.step(CachedLock::settle);
        }
    }

    pub(super) fn release(&mut self, token: u64) {
        let term = self.lock.term();
        self.step(|lock, step| lock.end_uncached(term, FencingToken(token), step));
    }

    pub(super) fn revoke(&mut self, token: u64, target: Option<Mode>) -> bool {
        self.step(|lock, step| lock.on_revoke(FencingToken(token), target, step))
    }

    pub(super) fn force(&mut self, token: u64) {
        self.step(|lock, step| lock.on_forced(FencingToken(token), VALID_UNTIL_NS, step));
    }

    pub(super) fn grant_notice(&mut self, acquire: u64, token: u64) {
        self.step(|lock, step| lock.on_granted(RequestNumber(acquire), FencingToken(token), false, step));
    }

    pub(super) fn outcome(&mut self, number: u64, outcome: Outcome) {
        self.step(|lock, step| lock.on_outcome(RequestNumber(number), outcome, step));
    }

    pub(super) fn flushed(&mut self, token: u64) {
        self.step(|lock, step| lock.on_flushed(FencingToken(token), step));
    }

    /// The requests sent since the last call, as (number, text).
    pub(super) fn sent(&mut self) -> Vec<(u64, String)> {
        let mut all = Vec::new();
        while let Some(batch) = self.outbox.take() {
            self.outbox.on_answered(batch.id);
            all.extend(batch.requests.into_iter().map(|request| {
                let has_ticket = self.outbox.tickets.unanswered_requests.contains_key(&request.number);
                let text = match request.command {
                    Command::Acquire { .. } if has_ticket => "claim".to_owned(),
                    Command::Release { token, requeue: None, .. } if has_ticket => format!("transfer {token}"),
                    Command::Acquire { mode, .. } => format!("acquire {mode}"),
                    Command::Cancel { acquire, .. } => format!("cancel {acquire}"),
                    Command::Release { token, requeue: None, .. } => format!("release {token}"),
                    Command::Release { token, requeue: Some(mode), .. } => format!("release {token} requeue {mode}"),
                    Command::Downgrade { token, .. } => format!("downgrade {token}"),
                    Command::Upgrade { token, .. } => format!("upgrade {token}"),
                    Command::AcquireAll { set } => format!("acquire {}", set.len()),
                    Command::AcquirePermit { .. } | Command::ReleasePermit { .. } => {
                        unreachable!("the test uses no permits")
                    }
                };
                (request.number.0, text)
            }));
        }
        all
    }

    pub(super) fn sent_one(&mut self) -> (u64, String) {
        let mut sent = self.sent();
        assert_eq!(sent.len(), 1, "{sent:?}");
        sent.remove(0)
    }

    pub(super) fn sent_texts(&mut self) -> Vec<String> {
        self.sent().into_iter().map(|(_, text)| text).collect()
    }

    pub(super) fn served(&mut self) -> Vec<char> {
        let (served, rest) =
            std::mem::take(&mut self.effects).into_iter().partition(|effect| matches!(effect, Effect::Serve { .. }));
        self.effects = rest;
        Vec::into_iter(served)
            .map(|effect| match effect {
                Effect::Serve { waiter, .. } => waiter,
                other => panic!("{other:?}"),
            })
            .collect()
    }

    /// Expects one call to the hook, and returns the mode that the session keeps.
    pub(super) fn flush(&mut self) -> Option<Mode> {
        let effects = std::mem::take(&mut self.effects);
        match effects.as_slice() {
            [Effect::Flush { to, .. }] => *to,
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn granted(token: u64, others_waiting: bool) -> Outcome {
    Outcome::Granted { token: FencingToken(token), others_waiting }
}

pub(super) fn released(requeued: Option<Requeued>) -> Outcome {
    Outcome::Released { requeued }
}
