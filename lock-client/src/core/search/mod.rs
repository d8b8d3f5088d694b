//! The search for the primary.
//!
//! It sends a *greeting*, a call that succeeds only at the primary, on all spare connections at once, and repeats it
//! after each rejection. A backup holds an attach back during an election, so the answer arrives when the winner
//! becomes active.
//!
//! **A connection can postpone a dial only until a time that is fixed in advance (L32).** A failover leaves little time
//! for a handshake with every client, but any connection may have been dropped, or may lead to a host that was
//! replaced. [`next_address`] chooses the address, and this file chooses the time:
//!
//! - Each dial, each welcome, and the first greetings get a *step*, during which no further dial begins. A step ends
//!   early if its dial fails, its connection reports a primary, or any member reports a new one. Earlier dials
//!   continue.
//! - A *round* dials each address at most once. If its last step ends early, a growing pause replaces the rest of it.

mod next_address;

use std::time::Duration;

use lock_protocol::Refusal;
use wire::route::Tried;
use wire::{DialError, Endpoint};

use crate::core::addresses::Peer;
use crate::core::clock::after;
use crate::core::pool::{Call, Pool, PoolEffect, PoolEvent, Progress, SocketId, Spare};
use next_address::PrimaryHint;

/// A member's reply that it will not serve the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    /// For logs and error messages.
    pub(crate) answer: String,
    pub(crate) primary: ReportedPrimary,
}

/// What a rejection says about the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReportedPrimary {
    Nobody,
    /// The member is the primary, but the call must be repeated.
    Itself,
    Address(Endpoint),
    /// A member behind a load balancer gives no address, but its status includes the primary's id.
    Hidden,
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        let answer = refusal.to_string();
        let primary = match refusal {
            Refusal::Busy(_) => ReportedPrimary::Itself,
            Refusal::NotPrimary { hint } => {
                hint.and_then(|it| it.parse().ok()).map_or(ReportedPrimary::Hidden, ReportedPrimary::Address)
            }
            _ => ReportedPrimary::Nobody,
        };
        Rejection { answer, primary }
    }
}

/// A single search. All times in this file are boot times, in ns.
#[derive(Debug)]
pub(crate) struct Search {
    /// The current or last connection, if the client has had one.
    old_peer: Option<Peer>,
    pub(crate) old_connection_state: OldConnectionState,
    /// The *backstop*: the time at which connections older than the search stop postponing dials.
    backstop_ns: u64,
    /// When the shortest lease expires, or 0 if there is no session. Renewals on a late connection can still extend it.
    pub(crate) lease_end_ns: u64,
    primary_hint: Option<PrimaryHint>,
    /// The addresses dialled in this round.
    dialled: Vec<Endpoint>,
    rounds: u32,
    /// Number of dials that have timed out.
    timed_out_dials: usize,
    /// When the next round may begin, if the latest dial was the last of this round.
    next_round_ns: u64,
    /// No dial begins before this time.
    pause_end_ns: u64,
    step: Option<Step>,
    /// When [`Search::act`] next has work to do if nothing happens first.
    pub(crate) next_ns: Option<u64>,
}

/// What has become of the connection that the sessions were using.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldConnectionState {
    /// It still counts as a route to its member.
    Late,
    /// It is open, so its member may be hung.
    Silent,
    /// It has failed or rejected a call, or there was none.
    Gone,
}

#[derive(Clone, Copy, Debug)]
struct Step {
    began_ns: u64,
    /// The dial or new connection that the step is waiting for. The first step waits for all spare connections.
    socket: Option<SocketId>,
}

impl Search {
    /// The backstop is measured from `trouble_ns`.
    pub(crate) fn begin(pool: &mut Pool, now_ns: u64, trouble_ns: u64, left: Option<Peer>) -> Self {
        for spare in &mut pool.spares {
            spare.progress = Progress::default();
        }
        let backstop_ns = after(trouble_ns, pool.pace.dial_postponement());
        let trusts_spares = !pool.spares.is_empty() && now_ns < backstop_ns;
        let step = trusts_spares.then_some(Step { began_ns: now_ns, socket: None });
        Search {
            old_peer: left,
            old_connection_state: OldConnectionState::Gone,
            backstop_ns,
            lease_end_ns: 0,
            primary_hint: None,
            dialled: Vec::new(),
            rounds: 0,
            timed_out_dials: 0,
            next_round_ns: 0,
            pause_end_ns: 0,
            step,
            next_ns: Some(now_ns),
        }
    }

    /// Holds back all dials until this time.
    pub(crate) fn delay_dials(&mut self, until_ns: u64) {
        self.pause_end_ns = self.pause_end_ns.max(until_ns);
    }

    /// Holds back all dials and greetings until this time.
    pub(crate) fn delay_all(&mut self, pool: &mut Pool, until_ns: u64) {
        self.delay_dials(until_ns);
        for spare in &mut pool.spares {
            spare.progress.next_greeting_ns = spare.progress.next_greeting_ns.max(until_ns);
        }
    }

    /// Ends all pauses no later than this time.
    pub(crate) fn cap_pauses(&mut self, pool: &mut Pool, latest_ns: u64) {
        self.next_ns = self.next_ns.map(|next_ns| next_ns.min(latest_ns));
        self.pause_end_ns = self.pause_end_ns.min(latest_ns);
        self.next_round_ns = self.next_round_ns.min(latest_ns);
        for spare in &mut pool.spares {
            spare.progress.next_greeting_ns = spare.progress.next_greeting_ns.min(latest_ns);
        }
    }

    /// Does whatever is due, and returns the connections on which the caller must now send the greeting. Call this
    /// after each event.
    pub(crate) fn act(&mut self, pool: &mut Pool, now_ns: u64) -> Vec<SocketId> {
        // Dial first, because a dial can close a connection whose greeting is due.
        self.end_step_if_over(pool, now_ns);
        if self.step.is_none() {
            self.dial_next(pool, now_ns);
        }

        let mut greetings = Vec::new();
        let mut times_ns = Vec::new();
        // A second connection to a member that is merely slow would divert the sessions' notices.
        let late_member = self.late_peer().map(|left| left.member);
        for spare in pool.spares.iter_mut().filter(|spare| Some(spare.peer.member) != late_member) {
            if spare.call.is_none() && now_ns >= spare.progress.next_greeting_ns {
                spare.call = Some((Call::Greeting, now_ns));
                greetings.push(spare.socket);
            }
            times_ns.push(spare.progress.next_greeting_ns);
        }

        times_ns.extend([self.pause_end_ns, self.backstop_ns]);
        times_ns.extend(self.step.map(|step| self.step_end_ns(pool, step)));
        times_ns.extend(pool.spares.iter().map(|spare| self.trusted_until_ns(pool, spare)));
        self.next_ns = times_ns.into_iter().filter(|time_ns| *time_ns > now_ns).min();
        greetings
    }

    pub(crate) fn dial_timeout(&self, pool: &Pool) -> Duration {
        pool.dial_timeout(self.timed_out_dials)
    }

    /// The backstop ends a step, because old spares may have made the search skip a better address for it.
    fn step_end_ns(&self, pool: &Pool, step: Step) -> u64 {
        let end_ns = after(step.began_ns, self.step_length(pool, step));
        let has_old_spares = pool.spares.iter().any(|spare| spare.progress.opened_ns.is_none());
        if has_old_spares && step.began_ns < self.backstop_ns { end_ns.min(self.backstop_ns) } else { end_ns }
    }

    fn step_length(&self, pool: &Pool, Step { began_ns, socket }: Step) -> Duration {
        let Some(socket) = socket else { return self.dial_timeout(pool) };
        // The step is over once its dial is cancelled or its connection is closed.
        let Some(endpoint) = pool.endpoint_of(socket) else { return Duration::ZERO };
        if !self.may_be_balancer(pool, endpoint) || began_ns >= self.lease_end_ns {
            return self.dial_timeout(pool);
        }
        // While the current connection is open, a member may be hung, and a load balancer can pick it again.
        let interval = pool.pace.redial_interval();
        if self.old_connection_state == OldConnectionState::Gone { interval } else { interval / 2 }
    }

    fn end_step_if_over(&mut self, pool: &mut Pool, now_ns: u64) {
        let Some(step) = self.step else { return };
        let can_succeed = step.socket.is_some() || !pool.spares.is_empty();
        if can_succeed && now_ns < self.step_end_ns(pool, step) {
            return;
        }
        self.step = None;

        let Some(socket) = step.socket else { return };
        let has_answered = pool.spare(socket).is_some_and(|spare| spare.progress.rejections > 0);
        if !has_answered && let Some(endpoint) = pool.endpoint_of(socket).cloned() {
            let waited = self.step_length(pool, step);
            pool.effects.push(PoolEffect::Report(Tried::new(endpoint, DialError::Timeout(waited).to_string())));
        }
    }

    fn dial_next(&mut self, pool: &mut Pool, now_ns: u64) {
        // A member that has gone away cannot retract its hint, so its lead lasts only as long as a connection follows
        // it.
        self.primary_hint.take_if(|lead| {
            pool.spare(lead.source).is_none() && lead.member.and_then(|id| pool.spare_to(id)).is_none()
        });
        if self.has_route_to_hinted_primary(pool, now_ns) {
            return;
        }
        if !self.dialled.is_empty() && self.next_address(pool, now_ns).is_none() {
            self.dialled.clear();
            self.rounds += 1;
            self.delay_dials(self.next_round_ns);
        }
        if now_ns < self.pause_end_ns {
            return;
        }
        let Some(endpoint) = self.next_address(pool, now_ns) else { return };

        self.make_room(pool, now_ns, &endpoint);
        self.dialled.push(endpoint.clone());
        let socket = pool.dial(now_ns, endpoint, Vec::new(), self.dial_timeout(pool));
        let step = Step { began_ns: now_ns, socket: Some(socket) };
        self.step = Some(step);
        self.next_round_ns = after(now_ns, pool.pace.retry_pause(self.rounds + 1)).min(self.step_end_ns(pool, step));
    }

    /// Frees the load balancer slots, ports and descriptors that a dial to this address may need.
    fn make_room(&self, pool: &mut Pool, now_ns: u64, endpoint: &Endpoint) {
        // The oldest dial keeps its place in the queue of a member that is merely slow.
        let second = pool.dials_of(endpoint).nth(1).map(|dial| dial.socket);
        pool.cancel_dials(|dial| Some(dial.socket) == second);

        // After a rejection, a new connection is as good as the old one, so both are kept only where there is room.
        pool.close_spares(|it| it.peer.endpoint == *endpoint && it.progress.rejections > 0 && !it.peer.allows_spares);
        let is_dispensable = |it: &&Spare| it.progress.rejections > 0 || now_ns >= self.trusted_until_ns(pool, it);
        let dispensable: Vec<SocketId> = pool.spares.iter().filter(is_dispensable).map(|spare| spare.socket).collect();
        pool.effects.extend(dispensable.into_iter().map(PoolEffect::OfferDescriptor));
    }

    pub(crate) fn on_event(&mut self, pool: &mut Pool, now_ns: u64, socket: SocketId, event: PoolEvent) {
        match event {
            PoolEvent::Welcomed { member, allows_spares } => {
                if let Some(peer) = pool.on_welcome(now_ns, socket, member, allows_spares) {
                    self.on_welcome(pool, now_ns, socket, peer);
                }
            }
            PoolEvent::DialFailed { answer, cause, is_timeout } => {
                self.timed_out_dials += usize::from(is_timeout);
                // A member may decline a spare connection, and still accept the sessions.
                if let Some(dial) = pool.take_dial(socket).filter(|dial| !dial.is_selective) {
                    // A load balancer that rejects a dial may be full of other dials that are waiting for a hung
                    // member.
                    if !is_timeout {
                        pool.cancel_dials(|other| other.endpoint == dial.endpoint);
                    }
                    pool.effects.push(PoolEffect::Report(Tried { endpoint: dial.endpoint, answer, cause }));
                }
            }
            PoolEvent::Status { primary } => match pool.on_answer(socket) {
                Some(Call::Inquiry) => {
                    let lead =
                        primary.map(|member| PrimaryHint { member: Some(member), endpoint: None, source: socket });
                    self.count_rejection(pool, now_ns, socket, lead);
                }
                Some(Call::Verification) if primary.is_none() => pool.close(socket),
                _ => {}
            },
            PoolEvent::Ended(reason) => {
                if let Some(spare) = pool.take(socket).filter(|spare| spare.call.is_some()) {
                    pool.effects.push(PoolEffect::Report(Tried::new(spare.peer.endpoint, reason)));
                }
            }
        }
    }

    fn on_welcome(&mut self, pool: &mut Pool, now_ns: u64, socket: SocketId, peer: Peer) {
        // There is no point in dialling this address again for now.
        pool.cancel_dials(|dial| dial.endpoint == peer.endpoint);

        let mut greeted = socket;
        if let Some(earlier) = self.better_connection(pool, now_ns, &peer) {
            pool.close(socket);
            greeted = earlier;
            let endpoints = &mut pool.spare(earlier).expect("it was found").endpoints;
            if !endpoints.contains(&peer.endpoint) {
                endpoints.push(peer.endpoint);
            }
        } else {
            // A load balancer may still lead to a replaced host with that id, which would hold every greeting.
            let is_named = self.primary_hint.as_ref().is_some_and(|lead| lead.member == Some(peer.member));
            let needs_verification = is_named && self.may_be_balancer(pool, &peer.endpoint);
            pool.add(socket, peer);
            pool.spare(socket).expect("it was added").progress.opened_ns = Some(now_ns);
            if needs_verification {
                pool.send_status_call(now_ns, socket, Call::Verification);
            }
        }
        // The greeting gets its own step.
        self.step = Some(Step { began_ns: now_ns, socket: Some(greeted) });
    }

    /// An existing connection to the same member that the new one should not replace. A slow primary must get time to
    /// answer a greeting, however many addresses lead to it. But a replaced host has the same id, so the member's own
    /// address wins.
    fn better_connection(&self, pool: &Pool, now_ns: u64, new: &Peer) -> Option<SocketId> {
        let earlier = pool.spare_to(new.member)?;
        let awaits_first_answer = earlier.progress.opened_ns.is_some() && earlier.progress.rejections == 0;
        let is_trusted = now_ns < self.trusted_until_ns(pool, earlier);
        (awaits_first_answer && is_trusted && !self.is_own_address(pool, &new.endpoint)).then_some(earlier.socket)
    }

    /// Handles a member's rejection of the greeting, or of the last call on the connection that the client has left.
    pub(crate) fn on_rejection(&mut self, pool: &mut Pool, now_ns: u64, source: SocketId, rejection: Rejection) {
        let Some(spare) = pool.spare(source) else { return };
        let Peer { endpoint, member, .. } = spare.peer.clone();
        pool.effects.push(PoolEffect::Report(Tried::new(endpoint, rejection.answer)));
        let lead = match rejection.primary {
            ReportedPrimary::Hidden => return pool.send_status_call(now_ns, source, Call::Inquiry),
            ReportedPrimary::Nobody => None,
            ReportedPrimary::Itself => Some(PrimaryHint { member: Some(member), endpoint: None, source }),
            ReportedPrimary::Address(address) => Some(PrimaryHint { member: None, endpoint: Some(address), source }),
        };
        self.count_rejection(pool, now_ns, source, lead);
    }

    fn count_rejection(&mut self, pool: &mut Pool, now_ns: u64, source: SocketId, lead: Option<PrimaryHint>) {
        let pace = pool.pace;
        let Some(spare) = pool.spare(source) else { return };
        spare.progress.rejections += 1;
        spare.progress.next_greeting_ns = after(now_ns, pace.retry_pause(spare.progress.rejections));

        let Some(lead) = lead else {
            self.primary_hint.take_if(|lead| lead.source == source);
            return;
        };
        let lead = self.complete_hint(pool, lead);
        let is_known =
            self.primary_hint.as_ref().is_some_and(|old| old.member == lead.member && old.endpoint == lead.endpoint);
        let was_awaited = self.step.is_some_and(|step| step.socket == Some(source));
        if !is_known || was_awaited {
            self.step = None;
        }
        self.primary_hint = Some(lead);
    }

    fn late_peer(&self) -> Option<&Peer> {
        if self.old_connection_state == OldConnectionState::Late { self.old_peer.as_ref() } else { None }
    }
}
