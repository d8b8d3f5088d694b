//! Callers that take, extend, borrow and free reservations, competing with ordinary sessions (L41 to L44).
//!
//! Each acquisition uses a new holder. The callers run in the driver, so all their timestamps come from the same clock.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lock_client::{Builder, LockClient, Mode, Operator};
use lock_protocol::reservation::{ReservationAnswer, ReservationCall, Take, TakeOver, Term};
use lock_protocol::{FencingToken, LockName, SessionId};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::fleet::DEADLINE;
use crate::lab::{Checked, Failure};
use crate::simulator::dice::Dice;

const CALLERS: usize = 3;
const NAMES: [&str; 2] = ["reserved/0", "reserved/1"];
/// The range of reservation durations in ms, and the sessions' lease. The waiting period after a restore covers both.
const DURATION_MS: (u64, u64) = (1_000, 3_000);
const LEASE: Duration = Duration::from_secs(2);
/// Timeout for a connection or a lock.
const WAIT: Duration = Duration::from_secs(3);
/// Delay between calls.
const PAUSE: Duration = Duration::from_millis(150);

/// A fault or a competitor cut an acquisition short.
type Interrupted = Box<dyn std::error::Error + Send + Sync>;

/// The running callers.
pub(super) struct Reservers {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    builder: Builder,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    guarantees: Vec<Guarantee>,
    is_ending: bool,
}

/// An answer with a token. Its holder relies on the lock from `answered_at` to `until`.
#[derive(Clone, Debug)]
struct Guarantee {
    name: LockName,
    holder: String,
    source: Source,
    token: FencingToken,
    sent_at: Instant,
    answered_at: Instant,
    until: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Reservation,
    Borrower,
    Rival,
}

impl Reservers {
    pub(super) fn start(builder: Builder, seed: u64) -> Reservers {
        let builder = builder.name("reserver").lease(LEASE).no_cache().connect_timeout(WAIT);
        let shared = Arc::new(Shared { builder, state: Mutex::default() });
        let mut dice = Dice::new(!seed);
        let tasks = (0..CALLERS).map(|_| Arc::clone(&shared).run_caller(Dice::new(dice.number()))).collect();
        Reservers { shared, tasks }
    }

    /// Waits until every lock has been reserved again, stops the callers, and checks all guarantees. Returns the number
    /// of guarantees given to reservations, and the number of grants to borrowers.
    pub(super) async fn end(self) -> Checked<(u64, u64)> {
        let healed = Instant::now();
        let is_served = |name: &&str| {
            let is_new = |it: &Guarantee| it.source == Source::Reservation && it.sent_at > healed;
            self.shared.state().guarantees.iter().any(|it| it.name.as_str() == *name && is_new(it))
        };
        while !NAMES.iter().all(is_served) {
            if healed.elapsed() > DEADLINE * 2 {
                return Err(Failure::Wrong("a lock cannot be reserved after the faults".into()));
            }
            sleep(PAUSE).await;
        }
        self.shared.state().is_ending = true;
        let ended = timeout(DEADLINE, self.tasks.join_all()).await;
        ended.map_err(|_| Failure::Wrong(format!("the callers of reservations do not finish within {DEADLINE:?}")))?;
        let guarantees = std::mem::take(&mut self.shared.state().guarantees);
        check(&guarantees).map_err(Failure::Wrong)?;
        let count = |source| guarantees.iter().filter(|it| it.source == source).count() as u64;
        Ok((count(Source::Reservation), count(Source::Borrower)))
    }
}

/// Asks a restored cluster for a free lock during its waiting period (L44). The regular callers reach that cluster too
/// late to test this.
pub(super) async fn check_nothing_reserved_until(builder: Builder, end: Instant) -> Checked<()> {
    let name = LockName::new("reserved/early").expect("a short text");
    let call = ReservationCall::Take(Box::new(Take::new(vec![name], "early", Term::Ms(DURATION_MS.0))));
    let asked = async { builder.connect_operator().await.ok()?.reservation_call(call).await.ok() };
    match timeout_at(end, Box::pin(asked)).await {
        Ok(Some(answer)) if Instant::now() < end => {
            Err(Failure::Wrong(format!("a take is executed during the wait after a restore: {answer:?}")))
        }
        _ => Ok(()),
    }
}

/// `guarantees` must be in the order in which they were answered.
fn check(guarantees: &[Guarantee]) -> Result<(), String> {
    for (index, later) in guarantees.iter().enumerate() {
        for earlier in guarantees[..index].iter().filter(|it| it.name == later.name) {
            let is_ordered = earlier.answered_at < later.sent_at;
            // A late answer can report a grant that had already ended before the earlier answer.
            let is_granted_later = later.token >= earlier.token || later.answered_at < later.until;
            if earlier.holder != later.holder && is_granted_later && later.answered_at < earlier.until {
                return Err(format!("a lock is promised to two holders at once: {earlier:?} and {later:?}"));
            }
            let may_repeat =
                earlier.holder == later.holder && [earlier.source, later.source] == [Source::Reservation; 2];
            if (is_ordered && later.token < earlier.token) || (later.token == earlier.token && !may_repeat) {
                return Err(format!("the tokens of a reserved lock do not rise: {earlier:?} and {later:?}"));
            }
        }
    }
    Ok(())
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reconnects after every error, because a restore replaces the cluster.
    async fn run_caller(self: Arc<Self>, mut dice: Dice) {
        while !self.state().is_ending {
            if let Ok(operator) = self.builder.clone().connect_operator().await {
                while !self.state().is_ending && Box::pin(self.use_lock(&operator, &mut dice)).await.is_ok() {
                    sleep(PAUSE).await;
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn use_lock(&self, operator: &Operator, dice: &mut Dice) -> Result<(), Interrupted> {
        let name = LockName::new(*dice.pick(&NAMES))?;
        let holder = format!("{:x}", dice.number());
        let mut take = Take::new(vec![name], holder, Term::Ms(dice.between(DURATION_MS)));
        take.wants_promise = true;
        take.take_over = if dice.chance(250_000) { TakeOver::AfterPromise } else { TakeOver::Never };
        let taking = ReservationCall::Take(Box::new(take.clone()));
        let id = match dice.below(10) {
            0 => return self.hold_in_session(&take, Source::Rival).await,
            1 | 2 => self.wait_and_take(&take).await?,
            _ => self.ask(operator, &take, taking.clone()).await?,
        };
        let Some(id) = id else { return Ok(()) };
        for _ in 0..dice.below(5) {
            sleep(PAUSE).await;
            match dice.below(3) {
                0 => self.hold_in_session(&take, Source::Borrower).await?,
                1 => _ = self.ask(operator, &take, taking.clone()).await?,
                _ => _ = self.ask(operator, &take, ReservationCall::Extend { id, term: take.term }).await?,
            }
        }
        // The remaining reservations are left to expire.
        if dice.chance(800_000) {
            self.stop_relying(&take, Source::Reservation);
            operator.reservation_call(ReservationCall::Free { id }).await?;
            // Another holder may have the lock by the time this repeated request arrives.
            sleep(PAUSE).await;
            operator.reservation_call(ReservationCall::Free { id }).await?;
        }
        Ok(())
    }

    async fn ask(
        &self,
        operator: &Operator,
        take: &Take,
        call: ReservationCall,
    ) -> Result<Option<SessionId>, Interrupted> {
        let sent = Instant::now();
        let answer = operator.reservation_call(call).await?;
        Ok(self.note_answer(take, sent, answer))
    }

    async fn wait_and_take(&self, take: &Take) -> Result<Option<SessionId>, Interrupted> {
        let client = self.builder.clone().connect().await?;
        let acquire = client.acquire_timeout(take.names[0].as_str(), Mode::Exclusive, WAIT);
        let answer = client.reserve_after(take, async { acquire.await.map_err(Interrupted::from) }).await;
        let id = answer.map(|(answer, sent)| self.note_answer(take, sent.into(), answer));
        // If the close is not confirmed, the session ends when its lease expires.
        drop(client.close().await);
        id
    }

    async fn hold_in_session(&self, take: &Take, source: Source) -> Result<(), Interrupted> {
        let client = self.builder.clone().connect().await?;
        let held = self.hold(&client, take, source).await;
        drop(client.close().await);
        held
    }

    async fn hold(&self, client: &LockClient, take: &Take, source: Source) -> Result<(), Interrupted> {
        if source == Source::Borrower {
            let borrow = ReservationCall::Borrow { session: client.session(), holder: take.holder.clone() };
            client.operator().reservation_call(borrow).await?;
        }
        let sent = Instant::now();
        let guard = client.acquire_timeout(take.names[0].as_str(), Mode::Exclusive, WAIT).await?;
        self.note(take, source, guard.token(), sent..Instant::now() + guard.valid_for());
        sleep(PAUSE).await;
        self.stop_relying(take, source);
        Ok(())
    }

    /// Returns the id if the holder has the reservation.
    fn note_answer(&self, take: &Take, sent: Instant, answer: ReservationAnswer) -> Option<SessionId> {
        let ReservationAnswer::Reserved(reserved) = answer else { return None };
        if let Some((token, promise_ms)) = reserved.reservation.token.zip(reserved.promise_ms) {
            self.note(take, Source::Reservation, token, sent..sent + Duration::from_millis(promise_ms));
        }
        Some(reserved.reservation.id)
    }

    fn note(
        &self,
        take: &Take,
        source: Source,
        token: FencingToken,
        Range { start: sent, end: until }: Range<Instant>,
    ) {
        let name = take.names[0].clone();
        let holder = take.holder.clone();
        let mut state = self.state();
        state.guarantees.push(Guarantee {
            name,
            holder,
            source,
            token,
            sent_at: sent,
            answered_at: Instant::now(),
            until,
        });
    }

    fn stop_relying(&self, take: &Take, source: Source) {
        for guarantee in self.state().guarantees.iter_mut().filter(|it| it.holder == take.holder && it.source == source)
        {
            guarantee.until = guarantee.until.min(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_rejects_an_overlap_and_a_decreasing_token() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let guarantee = |holder: &str, token, sent| Guarantee {
            name: LockName::new("a").unwrap(),
            holder: holder.to_owned(),
            source: Source::Reservation,
            token: FencingToken(token),
            sent_at: at(sent),
            answered_at: at(sent + 1),
            until: at(sent + 5),
        };
        let after_alice = |later| check(&[guarantee("alice", 5, 0), later]);
        assert_eq!(after_alice(guarantee("alice", 5, 2)), Ok(()));
        assert_eq!(after_alice(guarantee("bob", 6, 4)), Ok(()));
        assert!(after_alice(guarantee("bob", 6, 3)).unwrap_err().contains("two holders"));
        assert!(after_alice(guarantee("bob", 4, 6)).unwrap_err().contains("do not rise"));
    }
}
