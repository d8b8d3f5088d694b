//! The search for the primary.
//!
//! It sends a *greeting*, a call that succeeds only at the primary, on all spare connections at once, and repeats it
//! after each rejection. A backup holds an attach back during an election, so the answer comes when its winner serves.
//!
//! **The search dials only if no open connection will do (L32)**, because a failover leaves no time for a handshake
//! with every client. [`next_address`] chooses the address, and this file the time:
//!
//! - Each dial, each welcome, and the first greetings have a *step* of one dial timeout, in which no further dial
//!   begins. A step ends early if its dial fails, or if a member names another primary. Earlier dials continue.
//! - A *round* dials each address at most once, and ends with a pause.

mod next_address;

use std::time::Duration;

use lock_protocol::Refusal;
use wire::route::Tried;
use wire::{DialError, Endpoint};

use crate::core::addresses::Peer;
use crate::core::clock::after;
use crate::core::pool::{Call, Pool, PoolEffect, PoolEvent, Progress, SocketId};
use next_address::Lead;

/// A member's answer that it does not serve the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    /// For logs and error messages.
    pub(crate) answer: String,
    pub(crate) primary: Named,
}

/// What a rejection says about the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Named {
    Nobody,
    /// The member is the primary, but the call must be repeated.
    Itself,
    Address(Endpoint),
    /// A member behind a load balancer gives no address, but its status has the primary's id.
    Hidden,
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        let answer = refusal.to_string();
        let primary = match refusal {
            Refusal::Busy(_) => Named::Itself,
            Refusal::NotPrimary { hint } => hint.and_then(|it| it.parse().ok()).map_or(Named::Hidden, Named::Address),
            _ => Named::Nobody,
        };
        Rejection { answer, primary }
    }
}

/// One search. All times in this file are boot times, ns.
#[derive(Debug)]
pub(crate) struct Search {
    /// The current or last connection, if the client has had one.
    left: Option<Peer>,
    /// Whether that connection is only late, and so still counts as a way to its member.
    pub(crate) is_left_live: bool,
    lead: Option<Lead>,
    /// The addresses of this round's dials.
    dialled: Vec<Endpoint>,
    rounds: u32,
    /// Number of dials that have timed out.
    silences: usize,
    /// No dial begins before this time.
    pause_end_ns: u64,
    step: Option<Step>,
    /// When [`Search::act`] has something to do if nothing happens before.
    pub(crate) next_ns: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Step {
    began_ns: u64,
    /// The dial or the new connection for which it waits. The first step waits for all spare connections.
    socket: Option<SocketId>,
}

impl Search {
    pub(crate) fn begin(pool: &mut Pool, now_ns: u64, left: Option<Peer>) -> Self {
        for spare in &mut pool.spares {
            spare.progress = Progress::default();
        }
        let step = if pool.spares.is_empty() { None } else { Some(Step { began_ns: now_ns, socket: None }) };
        Search {
            left,
            is_left_live: false,
            lead: None,
            dialled: Vec::new(),
            rounds: 0,
            silences: 0,
            pause_end_ns: 0,
            step,
            next_ns: Some(now_ns),
        }
    }

    /// Begins no dial before this time.
    pub(crate) fn delay_dials(&mut self, until_ns: u64) {
        self.pause_end_ns = self.pause_end_ns.max(until_ns);
    }

    /// Begins no dial and sends no greeting before this time.
    pub(crate) fn delay_all(&mut self, pool: &mut Pool, until_ns: u64) {
        self.delay_dials(until_ns);
        for spare in &mut pool.spares {
            spare.progress.next_greeting_ns = spare.progress.next_greeting_ns.max(until_ns);
        }
    }

    /// Ends all pauses no later than this time.
    pub(crate) fn hurry(&mut self, pool: &mut Pool, latest_ns: u64) {
        self.next_ns = self.next_ns.map(|next_ns| next_ns.min(latest_ns));
        self.pause_end_ns = self.pause_end_ns.min(latest_ns);
        for spare in &mut pool.spares {
            spare.progress.next_greeting_ns = spare.progress.next_greeting_ns.min(latest_ns);
        }
    }

    /// Does what is due, and returns the connections on which the caller must now send the greeting. Call it after
    /// each event.
    pub(crate) fn act(&mut self, pool: &mut Pool, now_ns: u64) -> Vec<SocketId> {
        let (mut greetings, mut times_ns) = (Vec::new(), Vec::new());
        // A second connection to a member that is only slow would take the sessions' notices away.
        let slow_member = self.live_left().map(|left| left.member);
        let resume_ns = self.greetings_resume_ns(pool);
        for spare in pool.spares.iter_mut().filter(|spare| Some(spare.peer.member) != slow_member) {
            let due_ns = spare.progress.next_greeting_ns.max(resume_ns);
            if spare.call.is_none() && now_ns >= due_ns {
                (spare.call, spare.progress.greeted_ns) = (Some((Call::Greeting, now_ns)), Some(now_ns));
                greetings.push(spare.socket);
            }
            times_ns.push(match spare.call {
                Some((_, sent_ns)) => after(sent_ns, pool.pace.patience()),
                None => due_ns,
            });
        }

        self.end_step_if_over(pool, now_ns);
        if self.step.is_none() && now_ns >= self.pause_end_ns {
            self.dial_next(pool, now_ns);
        }
        times_ns.push(self.pause_end_ns);
        times_ns.extend(self.step.map(|step| after(step.began_ns, self.dial_timeout(pool))));
        self.next_ns = times_ns.into_iter().filter(|time_ns| *time_ns > now_ns).min();
        greetings
    }

    /// No greeting is sent before this time, because the member that is said to be the new primary is still working on
    /// its own. It needs the other members for each commit, and they would spend their CPU time on rejections.
    fn greetings_resume_ns(&self, pool: &Pool) -> u64 {
        let (Some(left), Some(Lead { member: Some(named), .. })) = (&self.left, &self.lead) else { return 0 };
        // The old primary may hang, and the others name it until they notice.
        if *named == left.member {
            return 0;
        }
        let call = pool.spares.iter().find(|spare| spare.peer.member == *named).and_then(|spare| spare.call);
        call.map_or(0, |(_, sent_ns)| after(sent_ns, pool.pace.patience() / 2))
    }

    pub(crate) fn dial_timeout(&self, pool: &Pool) -> Duration {
        let timeout = pool.dial_timeout(self.silences);
        if self.has_lost_forwarder() { timeout / 2 } else { timeout }
    }

    /// Whether the others still follow the primary that was left, but give no address for it. Then a member that
    /// forwards has probably failed, and a load balancer can choose that member several times in a row.
    fn has_lost_forwarder(&self) -> bool {
        let (Some(left), Some(lead)) = (&self.left, &self.lead) else { return false };
        lead.member == Some(left.member) && lead.endpoint.is_none()
    }

    fn end_step_if_over(&mut self, pool: &mut Pool, now_ns: u64) {
        let Some(Step { began_ns, socket }) = self.step else { return };
        let dial = pool.dials.iter().find(|dial| Some(dial.socket) == socket);
        let can_succeed = dial.is_some() || pool.live_spares(now_ns).next().is_some();
        let timeout = self.dial_timeout(pool);
        if can_succeed && now_ns < after(began_ns, timeout) {
            return;
        }
        self.step = None;

        let mute = pool.spares.iter().find(|spare| Some(spare.socket) == socket && spare.progress.rejections == 0);
        let late = dial.map(|dial| &dial.endpoint).or(mute.map(|spare| &spare.peer.endpoint));
        if let Some(endpoint) = late.cloned() {
            pool.effects.push(PoolEffect::Report(Tried::new(endpoint, DialError::Timeout(timeout).to_string())));
        }
    }

    fn dial_next(&mut self, pool: &mut Pool, now_ns: u64) {
        // A member that has gone cannot take its word back.
        self.lead.take_if(|lead| pool.spare(lead.source).is_none());
        if self.has_way_to_lead(pool, now_ns) {
            return;
        }
        let Some(endpoint) = self.next_address(pool, now_ns) else { return self.end_round(pool, now_ns) };

        // The oldest dial keeps its place in the queue of a member that is only slow.
        let second = pool.dials_of(&endpoint).nth(1).map(|dial| dial.socket);
        pool.cancel_dials(|dial| Some(dial.socket) == second);
        self.dialled.push(endpoint.clone());
        let socket = pool.dial(now_ns, endpoint, Vec::new(), self.dial_timeout(pool));
        self.step = Some(Step { began_ns: now_ns, socket: Some(socket) });
    }

    fn end_round(&mut self, pool: &Pool, now_ns: u64) {
        if !self.dialled.is_empty() {
            self.dialled.clear();
            self.rounds += 1;
            self.pause_end_ns = after(now_ns, pool.pace.retry_pause(self.rounds));
        }
    }

    pub(crate) fn on_event(&mut self, pool: &mut Pool, now_ns: u64, socket: SocketId, event: PoolEvent) {
        match event {
            PoolEvent::Welcomed { member, revision } => {
                if let Some(peer) = pool.on_welcome(now_ns, socket, member, revision) {
                    self.on_welcome(pool, now_ns, socket, peer);
                }
            }
            PoolEvent::DialFailed { answer, cause, is_timeout } => {
                self.step.take_if(|step| step.socket == Some(socket));
                self.silences += usize::from(is_timeout);
                // A member may decline a spare connection, and still accept the sessions.
                if let Some(dial) = pool.take_dial(socket).filter(|dial| !dial.is_selective) {
                    pool.effects.push(PoolEffect::Report(Tried { endpoint: dial.endpoint, answer, cause }));
                }
            }
            PoolEvent::Status { primary } => {
                if pool.on_answer(socket) == Some(Call::Inquiry) {
                    let lead = primary.map(|member| Lead { member: Some(member), endpoint: None, source: socket });
                    self.count_rejection(pool, now_ns, socket, lead);
                }
            }
            PoolEvent::Ended(reason) => {
                if let Some(spare) = pool.take(socket).filter(|spare| spare.call.is_some()) {
                    pool.effects.push(PoolEffect::Report(Tried::new(spare.peer.endpoint, reason)));
                }
            }
        }
    }

    fn on_welcome(&mut self, pool: &mut Pool, now_ns: u64, socket: SocketId, peer: Peer) {
        // The greeting gets a step of its own, and further dials of this address are of no use for now.
        self.step = Some(Step { began_ns: now_ns, socket: Some(socket) });
        pool.cancel_dials(|dial| dial.endpoint == peer.endpoint);

        // Two aliases of one slow primary must not replace each other forever.
        let live = pool.live_spares(now_ns).find(|spare| spare.peer.member == peer.member).map(|spare| spare.socket);
        let endpoint = peer.endpoint.clone();
        match live {
            Some(_) => pool.close(socket),
            None => pool.add(socket, peer),
        }
        let spare = pool.spare(live.unwrap_or(socket)).expect("it was found or added");
        spare.progress.is_dialled = true;
        if !spare.endpoints.contains(&endpoint) {
            spare.endpoints.push(endpoint);
        }
    }

    /// A member has rejected the greeting, or the last call of the connection that the client has left.
    pub(crate) fn on_rejection(&mut self, pool: &mut Pool, now_ns: u64, source: SocketId, rejection: Rejection) {
        let Some(spare) = pool.spare(source) else { return };
        let Peer { endpoint, member, .. } = spare.peer.clone();
        let greeted_ns = spare.progress.greeted_ns.unwrap_or(now_ns);
        pool.effects.push(PoolEffect::Report(Tried::new(endpoint, rejection.answer)));
        let lead = match rejection.primary {
            // The greeting and this question share one patience.
            Named::Hidden => return pool.ask_status(greeted_ns, source, Call::Inquiry),
            Named::Nobody => None,
            Named::Itself => Some(Lead { member: Some(member), endpoint: None, source }),
            Named::Address(address) => Some(Lead { member: None, endpoint: Some(address), source }),
        };
        self.count_rejection(pool, now_ns, source, lead);
    }

    fn count_rejection(&mut self, pool: &mut Pool, now_ns: u64, source: SocketId, lead: Option<Lead>) {
        let pace = pool.pace;
        let Some(spare) = pool.spare(source) else { return };
        spare.progress.rejections += 1;
        spare.progress.next_greeting_ns = after(now_ns, pace.retry_pause(spare.progress.rejections));

        let Some(lead) = lead else {
            self.lead.take_if(|lead| lead.source == source);
            return;
        };
        let lead = self.complete(pool, lead);
        let is_known = self.lead.as_ref().is_some_and(|old| old.member == lead.member && old.endpoint == lead.endpoint);
        if !is_known {
            self.step = None;
        }
        self.lead = Some(lead);
    }

    fn live_left(&self) -> Option<&Peer> {
        if self.is_left_live { self.left.as_ref() } else { None }
    }
}
