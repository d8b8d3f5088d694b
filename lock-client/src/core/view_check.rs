//! Finds out whether a server that does not answer is still the primary.
//!
//! A process that hangs keeps its connections open. The client must not leave every server that is
//! silent for a moment: a slow primary would lose all its clients, which then reconnect at the same
//! time. So the client asks another member for its view, on a separate connection. It leaves its
//! server only if another member has become the primary in a later view. It keeps asking until the
//! server answers or the search for the primary begins.
//!
//! A client that waits for a lock or caches one has no request that would show the hang. So it sends a *probe*, a
//! status call, if nothing was answered for some time.
//!
//! Right after a failover the client is *quiet* and asks nothing, because all clients come to the
//! new primary and make it slow.
//!
//! A server that hangs right after the client has connected has not reported its view. Then the
//! client uses the view of its previous server. Without one, it is not quiet, and assumes that the
//! server has the first view that another member reports. This member cannot know a later view yet,
//! because the members wait longer than the client before they replace a silent primary.

use std::time::Duration;

use lock_protocol::{Role, ViewSummary, tick_interval};
use wire::Endpoint;

use crate::core::session::{Session, nanoseconds};

/// Shortest time without an answer after which the client asks another member.
pub(crate) const SUSPICION_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// Time for an answer that may come late. A quiet cluster needs less to replace a silent primary.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The client waits for at least this many times the usual time of an answer.
const SUSPICION_FACTOR: u64 = 4;
/// The usual time of an answer is a moving average. Each new answer has a weight of one divided by
/// this number.
const AVERAGED_ANSWERS: u64 = 8;
/// Pause before a question.
const PAUSE: Duration = Duration::from_millis(100);
/// After this many questions, the pause doubles with each further one, up to the maximum.
const QUICK_QUESTIONS: u32 = 5;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// After this many answers of a member that does not serve, the client asks the next. The first may be cut off.
const DOUBTS_EACH: u32 = 3;

/// What to do on the separate connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ViewQuestion {
    /// Ask a member for its view, after this pause.
    Ask(Duration),
    /// The server has answered: ask no more.
    Stop,
}

/// The questions to other members while one server does not answer.
#[derive(Debug, Default)]
pub(crate) struct ViewCheck {
    /// The server's member id and its view. The view can be older than the one in which the server
    /// became the primary.
    own: Option<(u64, ViewSummary)>,
    /// Usual time until the server answers a submission, ns.
    answer_time_ns: u64,
    /// The same for a status call, which needs no commit.
    status_time_ns: u64,
    asked: u32,
    is_asking: bool,
    /// Number of questions that have failed since the server last answered.
    failures: u32,
    /// Number of answers since then from members that do not serve.
    doubts: u32,
    /// Boot time before which the client asks no question, ns.
    pub(crate) quiet_until_ns: u64,
}

impl ViewCheck {
    /// The server reported its member id and its view.
    pub(crate) fn on_own_view(&mut self, member: u64, view: ViewSummary) {
        self.own = Some((member, view));
    }

    /// The server answered a submission after this time.
    pub(crate) fn on_answered(&mut self, time_ns: u64) {
        self.answer_time_ns = (self.answer_time_ns * (AVERAGED_ANSWERS - 1) + time_ns) / AVERAGED_ANSWERS;
    }

    /// The server answered a status call after this time.
    pub(crate) fn on_status(&mut self, time_ns: u64) {
        self.status_time_ns = (self.status_time_ns * (AVERAGED_ANSWERS - 1) + time_ns) / AVERAGED_ANSWERS;
    }

    /// Address of the server in the view that it reported.
    pub(crate) fn own_address(&self) -> Option<&str> {
        let (member, view) = self.own.as_ref()?;
        address_in(view, *member)
    }

    /// Whether the members use this address for the server. If not, the client may be unable to reach the other
    /// members' addresses, too.
    pub(crate) fn is_own_address(&self, endpoint: &Endpoint) -> bool {
        self.own_address().and_then(|address| address.parse().ok()).as_ref() == Some(endpoint)
    }

    /// Address of the member that usually becomes the primary if the server fails: the backup with the
    /// next greater id, or else the first one. The primary of an earlier view counts as a backup.
    pub(crate) fn successor(&self) -> Option<&str> {
        let (member, view) = self.own.as_ref()?;
        let others = view.members.iter().filter(|other| other.id != *member);
        let backups = others.filter(|other| matches!(other.role, Role::Backup | Role::Primary));
        backups.min_by_key(|backup| (backup.id < *member, backup.id)).map(|backup| backup.address.as_str())
    }

    /// Number of members that the client has given up on. It stays with one member while that one serves, because each
    /// further one costs a handshake.
    pub(crate) fn turn(&self) -> usize {
        (self.failures + self.doubts / DOUBTS_EACH) as usize
    }

    /// Boot time from which [`ViewCheck::due`] has something to do, ns. The oldest request without
    /// an answer was sent at `waiting_since_ns`.
    pub(crate) fn next_ns(&self, waiting_since_ns: Option<u64>) -> Option<u64> {
        if self.is_asking {
            return None;
        }
        Some(self.suspect_ns(waiting_since_ns?))
    }

    /// Returns what is due.
    pub(crate) fn due(&mut self, now_ns: u64, waiting_since_ns: Option<u64>) -> Option<ViewQuestion> {
        let is_suspected = waiting_since_ns.is_some_and(|since_ns| now_ns >= self.suspect_ns(since_ns));
        if !is_suspected {
            let has_asked = self.asked > 0;
            self.stop();
            return if has_asked { Some(ViewQuestion::Stop) } else { None };
        }
        if self.is_asking {
            return None;
        }
        let asked = self.asked;
        (self.is_asking, self.asked) = (true, asked + 1);
        Some(ViewQuestion::Ask(question_pause(asked)))
    }

    /// Forgets the questions so far.
    pub(crate) fn stop(&mut self) {
        (self.asked, self.is_asking, self.failures, self.doubts) = (0, false, 0, 0);
    }

    /// The member could not be asked in time.
    pub(crate) fn on_failure(&mut self) {
        self.is_asking = false;
        self.failures += 1;
    }

    /// Another member reported its view, if it knows one. Returns the address of the new primary if the server was
    /// replaced.
    pub(crate) fn on_other_view(&mut self, other: Option<ViewSummary>, is_serving: bool) -> Option<String> {
        self.is_asking = false;
        self.doubts += u32::from(!is_serving);
        let other = other?;

        // A server that has reported no view counts as the primary of the first view that another member reports.
        let (member, own) = self.own.get_or_insert_with(|| (other.primary, other.clone()));
        let is_replaced = other.id > own.id && other.primary != *member;
        if !is_replaced {
            return None;
        }
        address_in(&other, other.primary).map(str::to_owned)
    }

    fn suspect_ns(&self, waiting_since_ns: u64) -> u64 {
        let timeout_ns = nanoseconds(SUSPICION_TIMEOUT_MIN)
            .max(self.answer_time_ns.max(self.status_time_ns).saturating_mul(SUSPICION_FACTOR));
        waiting_since_ns.saturating_add(timeout_ns).max(self.quiet_until_ns)
    }
}

/// Pause after this many questions.
pub(super) fn question_pause(asked: u32) -> Duration {
    PAUSE.saturating_mul(1 << (asked + 1).saturating_sub(QUICK_QUESTIONS).min(10)).min(PAUSE_MAX)
}

/// Time after a reconnect in which the members are busy with all clients that return.
pub(super) fn quiet_time(spread: Duration) -> Duration {
    LATE_ANSWER_TIMEOUT + 2 * spread
}

/// Time after which the answer to a keep-alive is due. The primary holds it back until its next tick.
pub(super) fn renewal_due(session: &Session, spread: Duration) -> Duration {
    session.timeout(tick_interval(session.lease()) + LATE_ANSWER_TIMEOUT) + spread
}

fn address_in(view: &ViewSummary, id: u64) -> Option<&str> {
    view.members.iter().find(|member| member.id == id).map(|member| member.address.as_str())
}

#[cfg(test)]
mod tests {
    use lock_protocol::ViewMember;

    use super::*;

    const MS: u64 = 1_000_000;

    fn view(id: u64, primary: u64) -> ViewSummary {
        let member = |id| ViewMember { id, address: format!("h:{id}"), role: Role::Backup };
        ViewSummary { id, primary, in_sync: Vec::new(), members: (1..=3).map(member).collect() }
    }

    /// A check of member 1, the primary of view 5.
    fn check() -> ViewCheck {
        let mut check = ViewCheck::default();
        check.on_own_view(1, view(5, 1));
        check
    }

    fn ask(pause_ms: u64) -> Option<ViewQuestion> {
        Some(ViewQuestion::Ask(Duration::from_millis(pause_ms)))
    }

    #[test]
    fn the_client_asks_another_member_when_an_answer_is_late_and_stops_when_it_comes() {
        let mut check = check();
        assert_eq!(check.next_ns(Some(10 * MS)), Some(110 * MS));
        assert_eq!(check.due(109 * MS, Some(10 * MS)), None);
        assert_eq!(check.due(110 * MS, Some(10 * MS)), ask(100));
        assert_eq!((check.due(200 * MS, Some(10 * MS)), check.next_ns(Some(10 * MS))), (None, None));
        assert_eq!(check.on_other_view(Some(view(5, 1)), true), None);
        assert_eq!(check.due(300 * MS, Some(10 * MS)), ask(100));
        assert_eq!(check.due(301 * MS, Some(290 * MS)), Some(ViewQuestion::Stop), "the old request was answered");
        assert_eq!(check.due(302 * MS, None), None);
        assert_eq!(check.due(400 * MS, Some(290 * MS)), ask(100));
    }

    #[test]
    fn pauses_grow_so_that_clients_do_not_overload_the_other_members() {
        let mut check = check();
        let mut pause = |_| match check.due(1_000 * MS, Some(0)) {
            Some(ViewQuestion::Ask(pause)) => {
                check.on_failure();
                pause.as_millis()
            }
            other => panic!("{other:?}"),
        };
        let pauses: Vec<u128> = (0..11).map(&mut pause).collect();
        assert_eq!(pauses, [100, 100, 100, 100, 100, 200, 400, 800, 1_000, 1_000, 1_000]);
    }

    #[test]
    fn a_server_that_is_always_slow_gets_more_time() {
        let mut check = check();
        (0..100).for_each(|_| check.on_answered(200 * MS));
        let next_ms = check.next_ns(Some(0)).expect("it may ask") / MS;
        assert!((700..=800).contains(&next_ms), "{next_ms}");
        (0..100).for_each(|_| check.on_answered(MS));
        assert_eq!(check.next_ns(Some(0)), Some(100 * MS));
    }

    #[test]
    fn the_successor_is_right_after_several_failovers_since_the_last_known_view() {
        let mut old = view(5, 1);
        old.members[0].role = Role::Primary;
        for (server, successor) in [(1, "h:2"), (2, "h:3"), (3, "h:1")] {
            let mut check = ViewCheck::default();
            check.on_own_view(server, old.clone());
            assert_eq!(check.successor(), Some(successor));
        }
    }

    #[test]
    fn only_a_later_view_with_another_primary_replaces_the_server() {
        assert_eq!(check().on_other_view(Some(view(6, 2)), true), Some("h:2".to_owned()));
        for other in [view(6, 1), view(5, 1), view(4, 2)] {
            assert_eq!(check().on_other_view(Some(other), true), None);
        }
        assert_eq!(check().on_other_view(None, true), None);
        // The server became the primary in view 6, but the last view that it reported is view 5.
        let mut new_primary = ViewCheck::default();
        new_primary.on_own_view(2, view(5, 1));
        assert_eq!(new_primary.on_other_view(Some(view(6, 2)), true), None);
        assert_eq!(new_primary.on_other_view(Some(view(7, 1)), true), Some("h:1".to_owned()));
        let mut unknown = ViewCheck::default();
        assert_eq!(unknown.on_other_view(Some(view(5, 1)), true), None, "it is the view of the server");
        assert_eq!(unknown.on_other_view(Some(view(6, 2)), true), Some("h:2".to_owned()));
    }
}
