//! A client's open session, for which the simulator stands in for the client's threads and connections.

use lock_client::cores::{ClerkEffect, ClerkEvent, ClientEffect, HookCall, PoolEffect, SessionEvent, Stage};
use lock_protocol::{Mail, Refusal, RenewedWaits, SessionNotices};

use super::client::{Opened, State};
use super::line::{LineId, Packet};
use super::{ClientRun, LockEvent};
use crate::simulator::invariants::{Check, check_obligations};
use crate::simulator::world::{Event, World};

/// Delay in µs before retrying a hook that failed or found no lease.
const HOOK_PAUSE_US: u64 = 50_000;
/// Probability per million that a notice is duplicated, and the duplicate's delay in µs. Late notices must be harmless.
const NOTICE_REPEATED: u64 = 100_000;
const REPEATED_AFTER_US: (u64, u64) = (100, 3_000_000);

impl World {
    /// The member retries a call that was not answered in time, and both copies may arrive.
    fn repeat_notice(&mut self, line: LineId, packet: &Packet) {
        if self.faults_enabled && self.lock_dice.chance(NOTICE_REPEATED) {
            let wait = self.lock_dice.log_uniform(REPEATED_AFTER_US);
            self.schedule(wait, Event::Lock(LockEvent::Packet { line, at_member: false, packet: packet.clone() }));
        }
    }

    /// The client's process reads its clocks.
    pub(crate) fn set_clocks(&self, client: usize) {
        let now = self.now;
        let it = &self.locks.clients[client];
        if let Some(opened) = it.opened() {
            opened.session.set_clocks(it.clock.read(now));
        }
    }

    pub(super) fn on_session_packet(&mut self, client: usize, id: LineId, packet: Packet) -> Check {
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        let State::Open(opened) = &mut it.state else { return Ok(()) };
        if opened.line != Some(id) {
            return self.on_pool_packet(client, id, packet);
        }
        let event = match packet {
            Packet::Status { view, .. } => ClerkEvent::Members(view),
            Packet::Attached(answer) => ClerkEvent::Attached(answer),
            Packet::Opened(answer) => return self.on_companion_opened(client, answer),
            Packet::Submitted(session, batch, answer) => {
                self.answers_ok += u64::from(answer.is_ok());
                ClerkEvent::Submitted { session, batch, answer }
            }
            Packet::Reported(report, answer) => ClerkEvent::Reported { report, answer },
            Packet::Closed(session, answer) => ClerkEvent::Closed(session, answer),
            Packet::Waits(session, answer) => ClerkEvent::Waits(session, answer),
            Packet::Renewed(answer) => return self.on_renewed(client, id, answer),
            Packet::Notices(Ok(ref notices)) => {
                self.repeat_notice(id, &packet);
                self.on_notices(client, notices.clone())?;
                return self.advance_client(client);
            }
            Packet::Notices(Err(refusal)) => ClerkEvent::Mail(Err(refusal)),
            Packet::End => ClerkEvent::Disconnected("the connection broke".to_owned()),
            _ => return Ok(()),
        };
        opened.session.on_event(clocks, event);
        self.advance_client(client)
    }

    fn on_renewed(&mut self, client: usize, line: LineId, answer: Result<RenewedWaits, Refusal>) -> Check {
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        let Some(Opened { session, observed: conduct, .. }) = it.opened_mut() else { return Ok(()) };
        let answers = answer.iter().flat_map(|answer| &answer.renewed.answers);
        let renewed: Vec<_> = answers.filter_map(|(of, answer)| Some((*of, answer.as_ref().ok()?))).collect();
        let own = renewed.iter().filter(|(of, _)| *of == session.id());
        for (_, renewed) in own.clone().filter(|(_, renewed)| !renewed.more) {
            conduct.retain_revokes(&renewed.notices);
        }
        let notices: Vec<_> = own.flat_map(|(_, renewed)| renewed.notices.clone()).collect();
        let renewed: Vec<_> = renewed.into_iter().map(|(of, _)| of).collect();
        let is_renewed = renewed.contains(&session.id());
        self.answers_ok += u64::from(is_renewed);
        let owed = self.invariants.expected_reactions(session, conduct, &notices, clocks.boot_ns);
        session.on_event(clocks, ClerkEvent::Renewed(answer));
        check_obligations(session, conduct, owed, Some(clocks.boot_ns))?;
        if is_renewed {
            self.check_lease_of(client)?;
        }
        self.advance_companions(client, line, &renewed)?;
        self.advance_client(client)
    }

    fn on_notices(&mut self, client: usize, all: Vec<SessionNotices>) -> Check {
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        let Some(Opened { session, observed: conduct, .. }) = it.opened_mut() else { return Ok(()) };
        let own = all.iter().filter(|notices| notices.session == session.id());
        let notices: Vec<_> = own.flat_map(|own| own.notices.clone()).collect();
        if !notices.is_empty() {
            conduct.callback_is_alive();
        }
        let owed = self.invariants.expected_reactions(session, conduct, &notices, clocks.boot_ns);
        session.on_event(clocks, ClerkEvent::Mail(Ok(Mail { notices: all, questions: Vec::new() })));
        check_obligations(session, conduct, owed, None)
    }

    pub(crate) fn on_client_time(&mut self, client: usize, run: ClientRun) -> Check {
        let now = self.now;
        let it = &mut self.locks.clients[client];
        if it.run != run {
            return Ok(());
        }
        if it.next_check_at.is_some_and(|at| at <= now) {
            it.next_check_at = None;
        }
        let clocks = it.clock.read(now);
        self.check_dead_guards(client)?;
        self.advance_client(client)?;
        self.check_dead_guards(client)?;
        self.locks.clients[client].opened().map_or(Ok(()), |opened| opened.observed.at_time(clocks))
    }

    pub(crate) fn on_hook_returned(&mut self, client: usize, run: ClientRun, call: HookCall) -> Check {
        if self.locks.clients[client].run != run {
            return Ok(());
        }
        self.advance_client(client)?;
        let fails = self.faults_enabled && self.dice.chance(self.plan.locks.flush_fails);
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        if it.run != run {
            return Ok(());
        }
        let Some(opened) = it.opened_mut() else { return Ok(()) };
        if (opened.suspended || fails) && !call.is_moot() {
            self.invariants.counters.hit("flushes repeated");
            self.schedule(HOOK_PAUSE_US, Event::Lock(LockEvent::Flushed { client, run, call }));
            return Ok(());
        }
        opened.observed.note_flushed(call.name(), call.token());
        call.end(&opened.session, clocks);
        self.advance_client(client)
    }

    pub(crate) fn on_close_client(&mut self, client: usize, run: ClientRun) -> Check {
        let it = &mut self.locks.clients[client];
        if it.run != run {
            return Ok(());
        }
        if let Some(opened) = it.opened_mut() {
            let close = opened.session.close();
            opened.closing.get_or_insert_with(|| super::pending::Pending::new(close));
        }
        self.advance_client(client)
    }

    pub(crate) fn abandon_client(&mut self, client: usize) -> Check {
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let clocks = it.clock.read(now);
        if let Some(opened) = it.opened_mut() {
            opened.session.abandon(clocks);
        }
        self.advance_client(client)
    }

    // ----- effects

    /// Lets the users, the close and the clerk make as much progress as they can, and schedules the next clock check.
    pub(crate) fn advance_client(&mut self, client: usize) -> Check {
        self.set_clocks(client);
        loop {
            let is_answered = self.poll_users(client)? | self.poll_jobs(client)?;
            let now = self.now;
            let it = &mut self.locks.clients[client];
            let clocks = it.clock.read(now);
            let Some(opened) = it.opened_mut() else { return Ok(()) };
            if opened.closing.as_mut().is_some_and(|closing| closing.poll().is_some()) {
                opened.closing = None;
            }
            let effects = opened.session.act(clocks);
            if effects.is_empty() && !is_answered {
                break;
            }
            for effect in effects {
                self.on_client_effect(client, effect)?;
            }
        }
        self.record_guards(client);
        self.check_answer_of(client)?;
        let now = self.now;
        let it = &mut self.locks.clients[client];
        let run = it.run;
        let Some(opened) = it.opened() else { return Ok(()) };
        if opened.session.stage().is_over() {
            let stage = opened.session.stage();
            self.on_session_over(client, stage);
            return Ok(());
        }
        let Some(next) = opened.session.next_ns() else { return Ok(()) };
        // The clerk's thread has the same minimum.
        let wait = it.clock.time_until(now, next).max(1_000);
        if it.next_check_at.is_none_or(|planned| planned > now + wait) {
            it.next_check_at = Some(now + wait);
            self.schedule(wait, Event::Lock(LockEvent::Time { client, run }));
        }
        Ok(())
    }

    fn on_client_effect(&mut self, client: usize, effect: ClientEffect) -> Check {
        self.trace
            .note(self.now, [24, client as u64, effect_code(&effect)], || format!("  client {client}: {effect:?}"));
        match effect {
            ClientEffect::Clerk(effect) => return self.on_clerk_effect(client, effect),
            ClientEffect::Recover(effect) => self.on_recovery_effect(client, effect),
            ClientEffect::Flush(call) if self.mutation.skips_revoke_hook() => {
                let it = &self.locks.clients[client];
                if let Some(opened) = it.opened() {
                    call.end(&opened.session, it.clock.read(self.now));
                }
            }
            ClientEffect::Flush(call) => {
                let run = self.locks.clients[client].run;
                let wait = self.dice.between(self.plan.locks.flush_us);
                self.schedule(wait, Event::Lock(LockEvent::Flushed { client, run, call }));
                self.invariants.counters.hit("flushes");
            }
            ClientEffect::Tell(event) => {
                if let Some(opened) = self.locks.clients[client].opened_mut() {
                    opened.suspended = event == SessionEvent::Suspended;
                }
                self.invariants.counters.hit(match event {
                    SessionEvent::Suspended => "leases suspended",
                    SessionEvent::Resumed => "leases resumed",
                    SessionEvent::Lost => "sessions lost",
                });
                if event == SessionEvent::Resumed {
                    self.check_dead_guards(client)?;
                    self.check_permits()?;
                    return self.check_guards_of(client);
                }
            }
        }
        Ok(())
    }

    fn on_clerk_effect(&mut self, client: usize, effect: ClerkEffect) -> Check {
        let Some(opened) = self.locks.clients[client].opened_mut() else { return Ok(()) };
        let service = opened.line;
        let tickets =
            if let ClerkEffect::SubmitTickets { tickets, .. } = &effect { tickets.clone() } else { Vec::new() };
        match effect {
            ClerkEffect::Submit { batch, submission } | ClerkEffect::SubmitTickets { batch, submission, .. } => {
                let Opened { session, observed: conduct, .. } = opened;
                conduct.check_submission(session, &submission)?;
                self.invariants.sets_include_no_unflushed_lock(session, conduct, &submission)?;
                self.send_to_member(service, Packet::Submit(batch, submission, tickets));
            }
            ClerkEffect::Attach(proofs) => {
                if proofs.iter().any(|proof| proof.session == opened.session.id()) && opened.observed.note_attach() {
                    self.invariants.counters.hit("sessions attached again");
                }
                self.send_to_member(service, Packet::Attach(proofs));
            }
            // The simulated members send notices without a fetch.
            ClerkEffect::Serve | ClerkEffect::FetchMail(_) => {}
            ClerkEffect::Renew(keep_alives) => self.send_to_member(service, Packet::Renew(keep_alives)),
            ClerkEffect::ListWaits(session) => self.send_to_member(service, Packet::ListWaits(session)),
            ClerkEffect::Report(report) => self.send_to_member(service, Packet::Report(report)),
            ClerkEffect::Close(session, end) => self.send_to_member(service, Packet::Close(session, end)),
            ClerkEffect::Pool(effect) => self.on_pool_effect(client, effect),
            ClerkEffect::AttachAt(socket, proofs) => {
                let line = opened.pool.open[&socket];
                self.send_on(line, true, Packet::Attach(proofs));
            }
            ClerkEffect::Adopt(socket) => {
                assert_eq!(service, None, "the sessions have one connection");
                opened.line = Some(opened.pool.open.remove(&socket).expect("the connection has answered"));
            }
            ClerkEffect::Searching(tried) => {
                if tried.answer.contains("another member has become the primary") {
                    self.invariants.counters.hit("silent primaries left for a later view");
                }
            }
            ClerkEffect::Leave(socket) => {
                opened.observed.callback_is_alive();
                let line = opened.line.take().expect("the sessions have a connection to leave");
                let kept = self.cancel_calls(line);
                self.locks.clients[client].opened_mut().expect("it has a session").pool.open.insert(socket, kept);
            }
            ClerkEffect::AskMembers => self.send_to_member(service, Packet::AskStatus),
        }
        Ok(())
    }

    fn send_to_member(&mut self, line: Option<LineId>, packet: Packet) {
        if let Some(line) = line {
            self.send_on(line, true, packet);
        }
    }

    fn on_session_over(&mut self, client: usize, stage: Stage) {
        if stage == Stage::Closed {
            self.invariants.counters.hit("sessions closed or abandoned");
        }
        for line in self.locks.lines.open_lines_matching(|line| line.client == client && line.client_open) {
            self.close_at_client(line);
        }
        let run = self.locks.next_run();
        self.locks.clients[client].die(run);
        self.record_guards(client);
        if !self.clients_are_stopped {
            let away = self.dice.log_uniform(self.plan.locks.restart_delay_us);
            self.schedule(away, Event::Lock(LockEvent::Start(client)));
        }
    }
}

fn effect_code(effect: &ClientEffect) -> u64 {
    match effect {
        ClientEffect::Clerk(ClerkEffect::Pool(PoolEffect::Dial { timeout, .. })) => {
            1 << 32 | timeout.as_micros() as u64
        }
        ClientEffect::Clerk(ClerkEffect::Submit { submission, .. }) => {
            2 << 32 | submission.floor.0 << 8 | submission.requests.len() as u64
        }
        ClientEffect::Clerk(ClerkEffect::Renew(keep_alives)) => 3 << 32 | keep_alives[0].stamp,
        ClientEffect::Clerk(ClerkEffect::Report(report)) => 4 << 32 | report.token.0,
        ClientEffect::Flush(call) => 5 << 32 | call.token().0,
        _ => 6 << 32,
    }
}
