//! Tracks which connection watches which prefixes.
//!
//! A watch has a *place* from its first page until its connection closes. There is no message to end a watch, and a
//! client may cancel a fetch and resume later, so a watch counts as *given up* once it has had no call for
//! [`ABANDONED_AFTER`]. It then loses its place when another watch needs it, or after [`IDLE_MAX`]. A client that
//! resumes after that reads the state again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::phrases::{CONNECTION_WATCHES, WATCHES};
use lock_protocol::{FETCHES_MAX, Refusal};

use crate::core::machine::quota_reached;
use crate::core::primary::PREFIXES_MAX;
use crate::core::primary::wording::reword;

/// Maximum number of watches per connection.
const CONNECTION_WATCHES_MAX: usize = 10_000;
const _: () = assert!(CONNECTION_WATCHES_MAX < FETCHES_MAX, "each watch can have a fetch under way");
/// Maximum number of watches across all connections.
const WATCHES_MAX: usize = 500_000;
/// A watcher that keeps up calls again within a round trip.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
/// How long a watch keeps its place without a call.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Minimum interval between searches for watches that were given up, because each search examines many.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);

/// What a watch follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Locks,
    Permits,
}

/// The kind and the prefix of a watch.
pub(super) type Topic = (Kind, Arc<str>);

/// The places of one member.
#[derive(Debug, Default)]
pub(super) struct Places {
    connections: BTreeMap<u64, Connection>,
    identities: BTreeMap<Arc<str>, Identity>,
    /// Number of watches on each topic.
    topics: BTreeMap<Topic, usize>,
    watches: usize,
    /// Number of calls in flight beyond the first for each place. They do not count against any quota.
    repeated_calls: usize,
    next_search: Duration,
    /// Topics that have lost their last watch. The caller takes them after each change.
    pub(super) ended: Vec<Topic>,
}

#[derive(Debug, Default)]
struct Connection {
    identity: Arc<str>,
    places: BTreeMap<Topic, Place>,
}

#[derive(Debug, Default)]
struct Identity {
    connections: BTreeSet<u64>,
    watches: usize,
    /// Number of places with a call in flight.
    places_in_call: usize,
    /// Until this time, a new or cancelled watch may turn out to be given up.
    unsettled_until: Duration,
    next_search: Duration,
}

/// One connection's watch. It counts towards the limits on watches for as long as it exists.
#[derive(Debug, Default)]
struct Place {
    /// Number of calls in flight.
    calls: usize,
    /// When the last call completed.
    last_used_at: Duration,
}

impl Place {
    fn is_idle_for(&self, time: Duration, now: Duration) -> bool {
        self.calls == 0 && now.saturating_sub(self.last_used_at) > time
    }
}

impl Places {
    /// Registers the start of a watch call. A connection is charged to the identity that it had at its first watch.
    ///
    /// # Errors
    /// Fails if the watch is new and a limit has been reached.
    pub(super) fn begin_call(
        &mut self,
        id: u64,
        (name, quota): (&str, Option<u64>),
        topic: &Topic,
        now: Duration,
    ) -> Result<(), Refusal> {
        let connection = self.connections.entry(id).or_insert_with(|| {
            self.identities.entry(name.into()).or_default().connections.insert(id);
            Connection { identity: name.into(), ..Connection::default() }
        });
        if !connection.places.contains_key(topic) {
            self.make_own_room(id, quota, now)?;
            self.make_room(topic, now)?;
            let entry = self.topics.entry(topic.clone());
            let shared = entry.key().clone();
            *entry.or_default() += 1;
            self.watches += 1;
            let (connection, identity) = self.of(id);
            connection.places.insert(shared, Place::default());
            identity.watches += 1;
        }
        let has_room_for_repeat = self.repeated_calls < WATCHES_MAX;
        let (connection, identity) = self.of(id);
        let place = connection.places.get_mut(topic).expect("it was added");
        if place.calls == 0 {
            identity.places_in_call += 1;
            place.calls = 1;
        } else if has_room_for_repeat {
            place.calls += 1;
            self.repeated_calls += 1;
        } else {
            return Err(member_is_full());
        }
        Ok(())
    }

    /// Registers the end of a call. `has_fetched` is false for a page and for a cancelled fetch.
    pub(super) fn end_call(&mut self, id: u64, topic: &Topic, has_fetched: bool, now: Duration) {
        let (connection, identity) = self.of(id);
        let place = connection.places.get_mut(topic).expect("a place with a call stays");
        place.calls -= 1;
        place.last_used_at = now;
        identity.places_in_call -= usize::from(place.calls == 0);
        if !has_fetched {
            identity.unsettled_until = now + ABANDONED_AFTER + SEARCH_PAUSE;
        }
        if place.calls > 0 {
            self.repeated_calls -= 1;
        }
    }

    /// Called when a connection has closed, after all its calls have completed.
    pub(super) fn leave(&mut self, id: u64) {
        let Some(name) = self.connections.get(&id).map(|connection| Arc::clone(&connection.identity)) else { return };
        self.remove(id, |_| true);
        let (_, identity) = self.of(id);
        identity.connections.remove(&id);
        if identity.connections.is_empty() {
            self.identities.remove(&name);
        }
        self.connections.remove(&id);
    }

    pub(super) fn remove_idle(&mut self, now: Duration) {
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            self.remove(id, |place| place.is_idle_for(IDLE_MAX, now));
        }
    }

    /// Each identity's number of watches that have not been given up.
    pub(super) fn usage(&self, now: Duration) -> BTreeMap<Arc<str>, u64> {
        let mut usage = BTreeMap::new();
        for connection in self.connections.values() {
            let live = connection.places.values().filter(|place| !place.is_idle_for(ABANDONED_AFTER, now));
            if let count @ 1.. = live.count() {
                *usage.entry(Arc::clone(&connection.identity)).or_default() += count as u64;
            }
        }
        usage
    }

    /// Name, usage and limit of both tables.
    pub(super) fn resources(&self) -> [(&'static str, usize, usize); 2] {
        [("watches", self.watches, WATCHES_MAX), ("watched_prefixes", self.topics.len(), PREFIXES_MAX)]
    }

    fn of(&mut self, id: u64) -> (&mut Connection, &mut Identity) {
        let connection = self.connections.get_mut(&id).expect("the connection has begun a call");
        let identity = self.identities.get_mut(&connection.identity).expect("it stays while it has a connection");
        (connection, identity)
    }

    /// Makes room for a watch within the connection's limit and its identity's quota, by removing the identity's
    /// watches that were given up, at most once per [`SEARCH_PAUSE`].
    fn make_own_room(&mut self, id: u64, quota: Option<u64>, now: Duration) -> Result<(), Refusal> {
        if self.own_limit_error(id, quota).is_none() {
            return Ok(());
        }

        let (_, identity) = self.of(id);
        if now >= identity.next_search {
            identity.next_search = now + SEARCH_PAUSE;
            let ids = identity.connections.iter().copied().collect();
            self.remove_abandoned(ids, now);
        }
        let Some(reason) = self.own_limit_error(id, quota) else { return Ok(()) };

        // Clients retry after "busy", so only answer that while a place may soon become free.
        let (_, identity) = self.of(id);
        let has_watch_without_call = identity.places_in_call < identity.watches;
        let may_get_room = has_watch_without_call && now <= identity.unsettled_until;
        Err(if may_get_room { Refusal::Busy(reason) } else { Refusal::Invalid(reason) })
    }

    /// Returns a refusal message if the identity has reached its quota, or the connection its limit.
    fn own_limit_error(&mut self, id: u64, quota: Option<u64>) -> Option<String> {
        let (connection, identity) = self.of(id);
        if let Some(most) = quota
            && identity.watches as u64 >= most
        {
            Some(reword(quota_reached("watches", most, &connection.identity)))
        } else if connection.places.len() >= CONNECTION_WATCHES_MAX {
            Some(format!("{CONNECTION_WATCHES}of {CONNECTION_WATCHES_MAX} watches"))
        } else {
            None
        }
    }

    /// Makes room within the member's limits.
    fn make_room(&mut self, topic: &Topic, now: Duration) -> Result<(), Refusal> {
        while self.watches >= WATCHES_MAX || (self.topics.len() >= PREFIXES_MAX && !self.topics.contains_key(topic)) {
            if now < self.next_search {
                return Err(member_is_full());
            }
            self.next_search = now + SEARCH_PAUSE;
            self.remove_abandoned(self.connections.keys().copied().collect(), now);
        }
        Ok(())
    }

    fn remove_abandoned(&mut self, ids: Vec<u64>, now: Duration) {
        for id in ids {
            self.remove(id, |place| place.is_idle_for(ABANDONED_AFTER, now));
        }
    }

    fn remove(&mut self, id: u64, has_ended: impl Fn(&Place) -> bool) {
        let (connection, identity) = self.of(id);
        let removed: Vec<_> = connection.places.extract_if(.., |_, place| has_ended(place)).collect();
        identity.watches -= removed.len();
        self.watches -= removed.len();
        for (topic, _) in removed {
            match self.topics.get_mut(&topic) {
                Some(count @ 2..) => *count -= 1,
                _ => {
                    self.topics.remove(&topic);
                    self.ended.push(topic);
                }
            }
        }
    }
}

fn member_is_full() -> Refusal {
    Refusal::Busy(format!("{WATCHES}{WATCHES_MAX} watches of {PREFIXES_MAX} prefixes"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::error_spec::assert_listed;

    fn topic(number: usize) -> Topic {
        (Kind::Locks, number.to_string().into())
    }

    /// Begins a call that waits.
    fn call(places: &mut Places, id: u64, quota: Option<u64>, number: usize, second: u64) -> Result<(), Refusal> {
        places.begin_call(id, ("shop", quota), &topic(number), Duration::from_secs(second))
    }

    /// Reads the first page of each of these watches at time 0.
    fn read(places: &mut Places, id: u64, numbers: std::ops::Range<usize>) {
        for number in numbers {
            call(places, id, None, number, 0).expect("there is room");
            places.end_call(id, &topic(number), false, Duration::ZERO);
        }
    }

    #[test]
    fn the_calls_that_share_a_place_are_limited_and_block_no_other_watch() {
        let places = &mut Places::default();
        for _ in 0..=WATCHES_MAX {
            call(places, 1, Some(1), 0, 0).expect("there is room");
        }
        assert_eq!(call(places, 1, Some(1), 0, 0), Err(member_is_full()));
        assert_eq!(call(places, 2, None, 0, 0), Ok(()));
        places.end_call(1, &topic(0), true, Duration::ZERO);
        assert_eq!(call(places, 1, Some(1), 0, 0), Ok(()));
    }

    #[test]
    fn c7_short_watches_do_not_block_other_connections_and_abandoned_ones_make_room_for_new_ones() {
        let places = &mut Places::default();
        read(places, 1, 0..10_000);
        call(places, 1, None, 0, 0).expect("it has its place");
        assert_listed("other", call(places, 1, None, 10_000, 0));
        call(places, 2, None, 20_000, 0).expect("another connection");
        call(places, 1, None, 10_000, 2).expect("the others were given up");
        assert_eq!((places.watches, places.ended.len()), (3, 9_999));
    }

    #[test]
    fn a_prefix_is_unwatched_when_its_last_connection_closes_or_after_an_idle_minute() {
        let places = &mut Places::default();
        read(places, 1, 0..2);
        read(places, 2, 1..2);
        places.leave(1);
        places.remove_idle(IDLE_MAX);
        assert_eq!(places.ended, [topic(0)]);
        assert!(places.usage(IDLE_MAX).is_empty());
        places.remove_idle(2 * IDLE_MAX);
        assert_eq!(places.ended, [topic(0), topic(1)]);
        places.leave(2);
        assert!(places.identities.is_empty() && places.connections.is_empty() && places.watches == 0);
    }

    #[test]
    fn a_quota_covers_all_connections_and_a_cancelled_watch_frees_its_share() {
        let places = &mut Places::default();
        for id in 1..=2 {
            call(places, id, Some(2), 0, 0).expect("within the quota");
        }
        assert_listed("limit", call(places, 3, Some(2), 1, 0));
        places.end_call(1, &topic(0), false, Duration::from_secs(5));
        assert_listed("other", call(places, 3, Some(2), 1, 5));
        assert_eq!(call(places, 3, Some(2), 1, 7), Ok(()));
    }

    #[test]
    fn the_limits_on_watches_have_the_specified_texts() {
        let places = &mut Places::default();
        for number in 0..CONNECTION_WATCHES_MAX {
            call(places, 1, None, number, 0).expect("there is room");
        }
        assert_listed("limit", call(places, 1, None, CONNECTION_WATCHES_MAX, 0));
        places.watches = WATCHES_MAX;
        assert_listed("limit", call(places, 2, None, 0, 0));
    }

    #[test]
    #[ignore = "slow, so tests/scripts/long runs it"]
    fn full_tables_reject_a_watch_until_others_are_abandoned() {
        for (connections, step) in [(4, 10_000), (50, 0)] {
            let places = &mut Places::default();
            for id in 0..connections {
                read(places, id as u64, id * step..id * step + 10_000);
            }
            assert!(places.resources().iter().any(|(_, used, limit)| used == limit));
            assert_matches!(call(places, 99, None, 99_999, 0), Err(Refusal::Busy(_)));
            assert_eq!(call(places, 99, None, 99_999, 2), Ok(()));
        }
    }
}
