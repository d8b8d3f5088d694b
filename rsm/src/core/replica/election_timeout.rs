//! The *election timeout*: how long a member waits for a silent primary before it suspects that primary.
//!
//! On a busy host, a process can stand still for longer than [`Timing::suspect`]. A new primary does not help then,
//! because it pauses, too, and each failover makes all clients connect again. Invariants:
//!
//! - **Two pauses within [`MEMORY`] raise the election timeout to cover the shorter one**, until [`MEMORY`] after the
//!   later one. So a single pause does not slow a later failover. The timeout is never shorter than
//!   [`Timing::suspect`], and pauses raise it to at most [`ELECTION_TIMEOUT_MAX`].
//! - **It also covers a pause that has ended within [`Timing::suspect`]**, so that a member that wakes up can hear the
//!   others before it suspects them.
//! - **Only a silence that has ended is a pause.** So a primary that hangs does not delay its own replacement.
//! - **A silence beyond [`ELECTION_TIMEOUT_MAX`] is no pause**, because no timeout would have covered it.
//! - **A restart is no pause.** A broken connection causes suspicion at once, whatever the timeout is.
//!
//! A member sees a pause as a gap in one of three regular signals: its own ticks, the heartbeats of a primary, and a
//! backup's answers to them. Backups send nothing to each other, so the silence between them means nothing. One pause
//! shows up in several signals, so gaps that overlap count as one.
//!
//! Safety does not depend on this file, and the members need not agree on their election timeout.

use std::collections::BTreeMap;

use super::Replica;
use super::roles::Role;
use crate::mutant::{self, Mutant};
use crate::{MemberId, Message, Micros, StateMachine, Timing};

/// Longest election timeout that pauses cause, in µs. The default lease outlasts a failover after this time.
const ELECTION_TIMEOUT_MAX: Micros = 2_000_000;
/// Time for which a pause counts, in µs. It bridges the gaps of a load that returns each minute.
const MEMORY: Micros = 120_000_000;
/// Pauses that can delay an answer: one of the member that asks, and one of the member that answers.
const PAUSES_IN_ROUND_TRIP: u64 = 2;

/// The pauses that a member has seen.
#[derive(Clone, Debug, Default)]
pub(super) struct Pauses {
    last_tick_at: Option<Micros>,
    /// Last regular message of each other member.
    last_signals: BTreeMap<MemberId, Signal>,
    /// The pauses within [`MEMORY`], the oldest first. They do not overlap, which limits their number to some hundreds.
    recent: Vec<Pause>,
    /// The election timeout for repeated pauses in µs, or 0.
    lasting: Micros,
    /// The election timeout for a pause that has just ended in µs, or 0.
    brief: Micros,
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
    /// The greatest such value among the pauses within [`MEMORY`] before it, or 0.
    timeout_before: Micros,
}

impl Pauses {
    /// Notes a pause of this member itself, and forgets old pauses.
    pub(super) fn on_tick(&mut self, now: Micros, timing: &Timing) {
        self.recent.retain(|pause| now < pause.ended_at + MEMORY);
        self.update_lasting();
        if now >= self.brief_until {
            self.brief = 0;
        }
        if let Some(last_tick_at) = self.last_tick_at.replace(now) {
            self.on_silence_ended(last_tick_at, now, timing);
        }
    }

    /// Notes the pause that this message ends. The message may be of an older view: a paused primary is often
    /// replaced before it continues.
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

    /// The member's process is gone, so its next message ends no pause.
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
        if timeout >= self.brief {
            self.brief = timeout;
            self.brief_until = now + timing.suspect;
        }

        let timeout_before = self.recent.iter().map(|pause| pause.timeout).max().unwrap_or(0);
        match self.recent.last_mut() {
            // The earlier end is kept, or the overlapping pauses of several members would merge into an endless one.
            Some(same) if since < same.ended_at => same.timeout = same.timeout.max(timeout),
            _ => self.recent.push(Pause { ended_at: now, timeout, timeout_before }),
        }
        self.update_lasting();
    }

    fn update_lasting(&mut self) {
        self.lasting = self.recent.iter().map(|pause| pause.timeout.min(pause.timeout_before)).max().unwrap_or(0);
    }
}

impl<M: StateMachine> Replica<M> {
    /// The silence after which this member suspects a primary, in µs.
    pub(crate) fn election_timeout(&self) -> Micros {
        self.lasting_election_timeout().max(self.pauses.brief)
    }

    /// The election timeout without its brief rise after each pause. This is the value that operators see.
    pub(crate) fn lasting_election_timeout(&self) -> Micros {
        self.pauses.lasting.max(self.settings.timing.suspect)
    }

    /// Whether this member has heard its primary, or as primary a majority, within the timeouts of a quiet cluster.
    /// A member with a raised timeout keeps its role without such contact, although the cluster may answer no client.
    pub(crate) fn is_in_contact(&self, now: Micros) -> bool {
        let timing = self.settings.timing;
        match &self.role {
            Role::Primary(primary) => self.silence_of_majority(now, primary) <= timing.step_down,
            Role::Backup(backup) => now <= backup.heard_at + timing.suspect,
            _ => false,
        }
    }

    /// The time that pauses add to each timeout for an answer of another member, in µs. It is 0 in a quiet cluster.
    pub(super) fn pause_allowance(&self) -> Micros {
        PAUSES_IN_ROUND_TRIP * (self.election_timeout() - self.settings.timing.suspect)
    }
}
