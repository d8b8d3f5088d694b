//! A client's state, and the events it reports (C9).

use std::fmt;
use std::sync::Arc;

use super::{CurrentUses, Mutex, Queue};
use crate::listener::{self, Use};

/// Maximum number of events queued for the application's listener.
const QUEUED_EVENTS_MAX: usize = 10_000;

/// The client's connection state, for health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The client has no session, and no call needs one.
    Idle,
    /// A primary is responding.
    Connected,
    /// The client has or needs a session, but no primary is responding.
    Disconnected,
    /// The application has closed the client.
    Closed,
}

impl State {
    /// Returns the lowercase name, which is the same in all languages.
    pub fn as_str(self) -> &'static str {
        match self {
            State::Idle => "idle",
            State::Connected => "connected",
            State::Disconnected => "disconnected",
            State::Closed => "closed",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A change in the session's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Determines the log level.
    pub kind: EventKind,
    /// One line for the log.
    pub message: String,
}

/// What happened to the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// A primary is responding.
    Connected,
    /// No primary is responding.
    Disconnected,
    /// The lease ran out, and all guards are invalid.
    Suspended,
    /// The lease was renewed after it had run out.
    Resumed,
    /// The cluster terminated the session.
    Lost,
    /// A close gave up waiting for critical sections, whose locks stay held until the lease expires.
    #[doc(hidden)]
    Abandoned,
    /// The client is closed. This is the last event.
    Closed,
    /// An acquire is waiting for, or passing, one of the client's critical sections that lost the same lock and is
    /// still running. This kind also reports a job that is blocked by another schedule's mark, a long wait, and a slow
    /// listener.
    #[doc(hidden)]
    Blocked,
}

impl EventKind {
    /// Returns the lowercase name.
    pub fn as_str(self) -> &'static str {
        match self {
            EventKind::Connected => "connected",
            EventKind::Disconnected => "disconnected",
            EventKind::Suspended => "suspended",
            EventKind::Resumed => "resumed",
            EventKind::Lost => "lost",
            EventKind::Abandoned => "abandoned",
            EventKind::Closed => "closed",
            EventKind::Blocked => "blocked",
        }
    }

    /// Returns whether the event is logged as a warning rather than as info.
    pub fn is_warning(self) -> bool {
        !matches!(self, EventKind::Connected | EventKind::Resumed | EventKind::Closed)
    }
}

/// Receives every event. It can run on the thread that renews the lease, so it must not block.
pub type Listener = Box<dyn Fn(Event) + Send + Sync>;

/// Forwards events from all of a client's sessions to its listener.
#[derive(Clone)]
pub(super) struct Reporter(Arc<Reports>);

struct Reports {
    listener: Listener,
    last_kind: Mutex<Option<EventKind>>,
    /// Events for the application's listener. If there is no listener, the queue is closed.
    listener_events: Queue<listener::Event>,
    is_observed: bool,
    current_uses: CurrentUses,
}

impl Reporter {
    pub(super) fn new(listener: Listener, is_observed: bool) -> Self {
        let observed = Queue::new(QUEUED_EVENTS_MAX);
        if !is_observed {
            observed.end();
        }
        Reporter(Arc::new(Reports {
            listener,
            last_kind: Mutex::default(),
            listener_events: observed,
            is_observed,
            current_uses: CurrentUses::default(),
        }))
    }

    #[inline]
    pub(super) fn is_observed(&self) -> bool {
        self.0.is_observed
    }

    pub(super) fn listener_events(&self) -> &Queue<listener::Event> {
        &self.0.listener_events
    }

    pub(super) fn current_uses(&self) -> &CurrentUses {
        &self.0.current_uses
    }

    pub(super) fn on_use(&self, ended: Use) {
        if self.0.listener_events.push(listener::Event::Use(ended)) {
            self.report(
                EventKind::Blocked,
                "the listener is too slow, so the client is dropping events; move slow work out of the listener",
            );
        }
    }

    /// Reports an outage only once, even though every call that fails during it notices it. Reports nothing once the
    /// client is closed.
    pub(super) fn report(&self, kind: EventKind, message: impl fmt::Display) {
        let mut last = self.0.last_kind.lock();
        if !matches!(
            (*last, kind),
            (Some(EventKind::Closed), _) | (Some(EventKind::Disconnected), EventKind::Disconnected)
        ) {
            if kind != EventKind::Blocked {
                *last = Some(kind);
            }
            if !matches!(kind, EventKind::Blocked | EventKind::Abandoned) {
                self.0.listener_events.push(listener::Event::State(kind));
            }
            if kind == EventKind::Closed {
                self.0.listener_events.end();
            }
            (self.0.listener)(Event { kind, message: message.to_string() });
        }
    }
}

impl Drop for Reports {
    fn drop(&mut self) {
        self.listener_events.end();
    }
}
