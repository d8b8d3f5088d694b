//! The *election timeout*: how long a member waits for a silent primary before it suspects that primary.
//!
//! On a busy host, a process can stall for longer than [`Timing::suspect`]. Electing a new primary does not help,
//! because it pauses too, and every failover makes all clients reconnect. Invariants:
//!
//! - **Two pauses within [`PAUSE_MEMORY`] raise the election timeout to cover the shorter one**, until [`PAUSE_MEMORY`]
//!   after the later one, so a single pause does not slow down a later failover. The timeout is never shorter than
//!   [`Timing::suspect`], and pauses raise it to at most [`ELECTION_TIMEOUT_MAX`].
//! - **It also covers a pause that has ended within [`Timing::suspect`]**, so that a member that wakes up can hear the
//!   others before it suspects them.
//! - **Only a silence that has ended counts as a pause**, so a hung primary does not delay its own replacement.
//! - **A silence longer than [`ELECTION_TIMEOUT_MAX`] is not a pause**, because no timeout would have covered it.
//! - **A restart is not a pause.** A broken connection causes suspicion immediately, whatever the timeout.
//!
//! A member sees a pause as a gap in one of three regular signals: its own ticks, a primary's heartbeats, and a
//! backup's replies to them. Backups send nothing to each other, so silence between them means nothing. One pause shows
//! up in several signals, so overlapping gaps count as one.
//!
//! Safety does not depend on this file, and the members need not agree on their election timeout.

use std::collections::BTreeMap;

use super::Replica;
use super::roles::Role;
use crate::mutant::{self, Mutant};
use crate::{MemberId, Message, Micros, StateMachine, Timing};

/// The most that pauses can raise the election timeout to, in µs. The default lease outlasts a failover after this
/// long.
const ELECTION_TIMEOUT_MAX: Micros = 2_000_000;
/// How long a pause is remembered, in µs. This is long enough to span the gaps in a load that recurs every minute.
const PAUSE_MEMORY: Micros = 120_000_000;
/// Number of pauses that can delay an answer: one in the requester and one in the responder.
const PAUSES_IN_ROUND_TRIP: u64 = 2;

/// The pauses that a member has seen.
#[derive(Clone, Debug, Default)]
pub(super) struct Pauses {
    last_tick_at: Option<Micros>,
    /// The last regular message from each other member.
    last_signals: BTreeMap<MemberId, Signal>,
    /// The pauses within [`PAUSE_MEMORY`], oldest first. They do not overlap, which limits them to a few hundred.
    recent: Vec<Pause>,
    /// The election timeout for repeated pauses in µs, or 0.
    lasting_timeout: Micros,
    /// The election timeout for a pause that has just ended in µs, or 0.
    brief_timeout: Micros,
    brief_until: Micros,
}

#[derive(Clone, Copy, Debug)]
struct Signal {
    view: u64,
    arrived_at: Micros,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    ended_at: Micros,
    /// The election timeout that covers this pause, in µs.
    timeout: Micros,
    /// The greatest such value among the pauses within [`PAUSE_MEMORY`] before it, or 0.
    timeout_before: Micros,
}

impl Pauses {
    /// Records a pause in this member itself, and forgets old pauses.
    pub(super) fn on_tick(&mut self, now: Micros, timing: &Timing) {
        self.recent.retain(|pause| now < pause.ended_at + PAUSE_MEMORY);
        self.update_baseline();
        if now >= self.brief_until {
            self.brief_timeout = 0;
        }
        if let Some(last_tick_at) = self.last_tick_at.replace(now) {
            self.on_silence_ended(last_tick_at, now, timing);
        }
    }

    /// Records the pause that this message ends. The message may be from an older view, because a paused primary is
    /// often replaced before it resumes.
    pub(super) fn on_message(&mut self, now: Micros, from: MemberId, message: &Message, timing: &Timing) {
        let (Message::Heartbeat { view, .. }
        | Message::Append { view, .. }
        | Message::StepDown { view }
        | Message::Ack { view, .. }) = *message
        else {
            return;
        };
        let previous = self.last_signals.insert(from, Signal { view, arrived_at: now });
        // Between two views, the sender may have had no reason to send anything.
        if let Some(previous) = previous
            && previous.view == view
        {
            self.on_silence_ended(previous.arrived_at, now, timing);
        }
    }

    /// The member's process is gone, so the gap before its next message is not a pause.
    pub(super) fn on_unreachable(&mut self, member: MemberId) {
        self.last_signals.remove(&member);
    }

    fn on_silence_ended(&mut self, since: Micros, now: Micros, timing: &Timing) {
        let silence = now.saturating_sub(since);
        if silence > ELECTION_TIMEOUT_MAX || mutant::is(Mutant::IgnoresPauses) {
            return;
        }
        // The next pause may be somewhat longer.
        let timeout = (silence + silence / 2).min(ELECTION_TIMEOUT_MAX);
        if timeout <= timing.suspect {
            return;
        }
        if timeout >= self.brief_timeout {
            self.brief_timeout = timeout;
            self.brief_until = now + timing.suspect;
        }

        let timeout_before = self.recent.iter().map(|pause| pause.timeout).max().unwrap_or(0);
        match self.recent.last_mut() {
            // Keep the earlier end, or overlapping pauses in several members would merge into an endless one.
            Some(same) if since < same.ended_at => same.timeout = same.timeout.max(timeout),
            _ => self.recent.push(Pause { ended_at: now, timeout, timeout_before }),
        }
        self.update_baseline();
    }

    fn update_baseline(&mut self) {
        self.lasting_timeout =
            self.recent.iter().map(|pause| pause.timeout.min(pause.timeout_before)).max().unwrap_or(0);
    }
}

impl<M: StateMachine> Replica<M> {
    /// How long a primary may be silent before this member suspects it, in µs.
    pub(crate) fn election_timeout(&self) -> Micros {
        self.baseline_election_timeout().max(self.pauses.brief_timeout)
    }

    /// The election timeout without its brief rise after each pause. This is the value that operators see.
    pub(crate) fn baseline_election_timeout(&self) -> Micros {
        self.pauses.lasting_timeout.max(self.settings.timing.suspect)
    }

    /// Whether this member has heard from its primary (or, as primary, from a majority) within the timeouts of a quiet
    /// cluster. A member with a raised timeout keeps its role without such contact, even though the cluster may not be
    /// answering clients.
    pub(crate) fn is_in_contact(&self, now: Micros) -> bool {
        let timing = self.settings.timing;
        match &self.role {
            Role::Primary(primary) => self.time_since_majority_contact(now, primary) <= timing.step_down,
            Role::Backup(backup) => now <= backup.heard_at + timing.suspect,
            _ => false,
        }
    }

    /// The time that pauses add to every timeout for another member's answer, in µs. It is 0 in a quiet cluster.
    pub(super) fn pause_allowance(&self) -> Micros {
        PAUSES_IN_ROUND_TRIP * (self.election_timeout() - self.settings.timing.suspect)
    }
}
