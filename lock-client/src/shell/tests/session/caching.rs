//! Which locks a client keeps cached after using them.

use std::ops::Range;

use super::*;

/// A client with a server that grants every lock.
struct User {
    script: Script,
    last_token: u64,
    /// The locks that the session holds.
    held: BTreeMap<LockName, FencingToken>,
}

fn user(limits: CacheLimits, flushes: bool, run: impl Fn(User) + Send + Sync + 'static) {
    let user = move || User { script: Script::new(limits, flushes), last_token: 0, held: BTreeMap::new() };
    let mut config = shuttle::Config::new();
    config.max_steps = shuttle::MaxSteps::None;
    shuttle::Runner::new(shuttle::scheduler::RandomScheduler::new_from_seed(1, 1), config).run(move || run(user()));
}

fn numbered(number: u64) -> LockName {
    LockName::new(number.to_string()).expect("a name")
}

impl User {
    fn serve(&mut self) {
        self.script.run_until_idle();
        while let Some(effect) = self.script.effects.pop() {
            let event = match effect {
                ClientEffect::Flush(call) => {
                    call.end(&self.script.client, self.script.now);
                    self.script.run_until_idle();
                    continue;
                }
                ClientEffect::Clerk(ClerkEffect::Submit { batch, submission }) => {
                    let outcomes = submission.requests.into_iter().map(|request| self.execute(request.command));
                    ClerkEvent::Submitted { session: SESSION, batch, answer: Ok(outcomes.collect()) }
                }
                _ => continue,
            };
            self.script.event(event);
        }
    }

    fn execute(&mut self, command: Command) -> Outcome {
        self.last_token += 1;
        if self.held.remove(command.name()).is_some() {
            return Outcome::Released { requeued: None };
        }
        self.held.insert(command.name().clone(), FencingToken(self.last_token));
        granted(self.last_token)
    }

    /// Uses each of these locks once. Returns how many of them the session holds afterwards.
    fn use_locks(&mut self, numbers: Range<u64>) -> usize {
        for number in numbers.clone() {
            let acquire = self.script.client.acquire(&numbered(number), Exclusive);
            self.script.waiting.insert('a', async move { Ok(vec![acquire.await?]) }.boxed());
            self.serve();
            assert!(self.script.guards.remove(&'a').is_some());
            self.serve();
        }
        numbers.filter(|number| self.held.contains_key(&numbered(*number))).count()
    }

    /// Another client wants these locks.
    fn revoke(&mut self, numbers: Range<u64>) {
        for name in numbers.map(numbered) {
            if let Some(&token) = self.held.get(&name) {
                self.script.notices(vec![Notice::Revoke { name, token, target: None }]);
                self.serve();
            }
        }
    }

    /// The first hundred locks move to other clients after each acquisition ends. Returns how many the client then
    /// keeps.
    fn use_moving_locks(&mut self) -> usize {
        self.use_locks(0..100);
        self.revoke(0..100);
        let kept = self.use_locks(0..100);
        self.revoke(0..100);
        kept
    }
}

const LARGE_CACHE: CacheLimits = CacheLimits { locks: 1000, ..LIMITS };

#[test]
fn a_client_caches_at_first_and_stops_when_its_locks_move_to_other_clients() {
    user(LARGE_CACHE, false, |mut user| {
        assert_eq!(user.use_locks(0..100), 100);
        let kept = user.use_moving_locks();
        assert_eq!(kept, 100, "the second use was a success");
        let kept = user.use_moving_locks();
        assert!(kept < 10, "it keeps {kept} of 100 locks");
    });
}

#[test]
fn a_client_resumes_caching_when_its_locks_stop_moving() {
    user(LARGE_CACHE, false, |mut user| {
        assert!(user.use_moving_locks() < 10);
        let rounds = (1..=20).find(|_| user.use_locks(0..100) == 100);
        assert!(rounds.is_some_and(|rounds| rounds <= 12), "{rounds:?} rounds");
    });
}

#[test]
fn a_lock_that_was_reused_is_cached_again_after_a_revoke_while_other_locks_move() {
    user(LARGE_CACHE, false, |mut user| {
        user.use_locks(500..520);
        user.use_locks(500..520);
        assert!(user.use_moving_locks() < 10);
        user.revoke(500..520);
        assert_eq!(user.use_locks(500..520), 20);
        user.revoke(500..520);
        assert!(user.use_locks(500..520) < 5, "they have moved before their next use");
    });
}

#[test]
fn a_client_whose_locks_are_evicted_before_their_next_use_stops_caching() {
    user(CacheLimits { idle_ns: 100 * MS, ..LARGE_CACHE }, false, |mut user| {
        assert_eq!(user.use_locks(0..50), 50);
        user.script.run(90);
        user.serve();
        assert_eq!(user.held.len(), 50);
        user.script.run(30);
        user.serve();
        assert_eq!(user.held.len(), 0, "a short idle time takes effect on time");
        assert!(user.use_locks(100..200) < 10);
    });
}

#[test]
fn a_hook_or_a_setting_overrides_the_score() {
    user(LARGE_CACHE, true, |mut user| assert_eq!(user.use_moving_locks(), 100));
    user(CacheLimits { caching: Caching::Always, ..LARGE_CACHE }, false, |mut user| {
        assert_eq!(user.use_moving_locks(), 100)
    });
    user(CacheLimits { caching: Caching::Never, ..LARGE_CACHE }, true, |mut user| {
        assert_eq!(user.use_locks(0..100), 0)
    });
}

#[test]
fn a_client_gives_back_its_idle_locks_when_the_cluster_is_near_its_limit() {
    user(CacheLimits { caching: Caching::Always, ..LARGE_CACHE }, false, |mut user| {
        let stamp = user.script.stamps()[0];
        user.use_locks(0..50);
        user.script.run(1_100);
        user.use_locks(0..5);
        let answer = Ok(Renewed { stamp, notices: Vec::new(), more: false });
        user.script.event(renewed(answer, Load { spread_ms: 0, is_crowded: true }));
        user.serve();
        assert_eq!(user.held.len(), 5);
    });
}

impl User {
    /// Uses these locks in a loop until all of them are cached.
    fn make_hot(&mut self, numbers: Range<u64>) {
        self.script.client.set_cache_mode(CacheMode::Hot);
        let rounds = (1..=200).find(|_| self.use_locks(numbers.clone()) == numbers.clone().count());
        let acquisitions = rounds.expect("the locks become hot") * numbers.count();
        assert!((100..=160).contains(&acquisitions), "{acquisitions} uses");
    }

    fn idle_for(&mut self, ms: u64) -> usize {
        self.script.run(ms);
        self.serve();
        self.held.len()
    }
}

#[test]
fn c1_hot_locks_stay_cached_until_they_are_unused_for_200_ms() {
    user(LARGE_CACHE, false, |mut user| {
        user.make_hot(0..20);
        let last_token = user.last_token;
        assert_eq!(user.idle_for(150), 20);
        assert_eq!((user.use_locks(0..5), user.last_token), (5, last_token));
        assert_eq!([user.idle_for(60), user.idle_for(130), user.idle_for(20)], [5, 5, 0]);
        assert_eq!(user.use_locks(100..110), 0, "a hot client keeps no lock that it uses once");
    });
}

#[test]
fn c1_a_hot_lock_stays_cached_after_an_acquisition_with_explicit_caching() {
    user(LARGE_CACHE, false, |mut user| {
        user.make_hot(0..2);
        user.script.client.set_cache_mode(CacheMode::Explicit);
        user.use_locks(0..1);
        assert_eq!((user.idle_for(1_000), user.held.contains_key(&numbered(0))), (1, true));
    });
}

#[test]
fn c1_a_hot_lock_is_released_after_a_long_acquisition() {
    user(LARGE_CACHE, false, |mut user| {
        user.make_hot(0..1);
        let guard = user.script.client.acquire(&numbered(0), Exclusive).now_or_never().expect("it is cached");
        assert_eq!(user.idle_for(1_500), 1);
        drop(guard);
        assert_eq!(user.idle_for(0), 0);
    });
}
