//! Carries out a core's output in the order that its contract requires (persist, send, answer), checking the invariants
//! along the way.

use rsm::{Input, Message, Output, RecordNumber};

use super::invariants::{Check, Run, Violation};
use super::medium_plan::Durability;
use super::member::Member;
use super::mutation::Bug;
use super::plan::Workload;
use super::store::Flushed;
use super::trace::{brief_message, brief_record};
use super::world::{Event, World};

/// Maximum number of inputs in one group of steps.
const GROUP_MAX_INPUTS: usize = 256;
/// One in this many groups compares the core's view of its store with the store.
const COMPARE_ONE_IN: u64 = 32;

impl World {
    /// Feeds the core its pending inputs, and carries out its output.
    pub(crate) fn on_wake(&mut self, index: usize, run: Run) -> Check {
        let group = GROUP_MAX_INPUTS;
        let Member { process, ring_state: pair, store, .. } = &mut self.members[index];
        let Some(process) = process.as_mut().filter(|process| process.run == run) else { return Ok(()) };
        let pause = process.paused_until.saturating_sub(self.now);
        if pause > 0 {
            self.schedule(pause, Event::Wake(index, run));
            return Ok(());
        }
        process.is_wake_scheduled = false;
        let inputs: Vec<Input> = process.inbox.drain(..process.inbox.len().min(group)).collect();
        if !process.inbox.is_empty() {
            process.is_wake_scheduled = true;
        }
        let more = process.is_wake_scheduled;
        let count = inputs.len();
        let has_repair_request =
            inputs.iter().any(|input| matches!(input, Input::Message { message: Message::FetchLost { .. }, .. }));
        let clock = process.read_clock(self.now);
        let mut out = Output::default();
        for input in inputs {
            self.trace.note(self.now, [2, index as u64, input_code(&input)], || {
                format!("  {} <- {}", index + 1, describe_input(&input))
            });
            process.take_in(clock, input, pair, &mut out);
        }
        process.replica.process_pending(clock, &mut out);
        if out.persist.is_empty() && store.is_durable(store.last_token()) {
            process.step_ring(clock, pair, &mut out);
        }
        if matches!(self.plan.medium.durability, Durability::Durable | Durability::Memory) {
            store.note.follow(self.now, &process.replica);
        }
        if more {
            self.schedule(1, Event::Wake(index, run));
        }
        if let Some(Bug::Output(bug)) = self.mutation.bug() {
            bug.corrupt(&mut out);
        }
        self.note_output(index, &out);
        if out.needs_skipped {
            self.begin_skipped_read(index, run, has_repair_request);
        }
        for (tag, answer) in std::mem::take(&mut out.changes) {
            self.on_change_answered(tag, &answer);
        }
        if out.fault.is_some() && self.is_removed(index) {
            return self.stop_removed_member(index);
        }
        self.check_output(index, count, &mut out)?;
        self.carry_out(index, out)
    }

    fn note_output(&mut self, index: usize, out: &Output) {
        let Some(process) = &self.members[index].process else { return };
        let commit = process.replica.commit();
        let sizes = (out.persist.len() << 32 | out.send.len() << 16 | out.answers.len()) as u64;
        self.trace.note(self.now, [3, sizes, commit.op << 20 ^ process.replica.machine().op()], || {
            let records =
                out.persist.iter().map(|record| format!("\n        {} persist {}", index + 1, brief_record(record)));
            let sends = out.send.iter().map(|send| {
                format!(
                    "\n        {} -> {} (after {}) {}",
                    index + 1,
                    send.to,
                    send.after,
                    brief_message(&send.message)
                )
            });
            let answers = out.answers.iter().map(|(tag, answer)| {
                format!("\n        {} answers {tag}: {}", index + 1, if answer.is_ok() { "ok" } else { "refused" })
            });
            let serving = out.serving.map(|serving| format!("\n        {} serving: {serving}", index + 1));
            let lines: String = records.chain(sends).chain(answers).chain(serving).collect();
            format!("  {} commit {commit} executed {}{lines}", index + 1, process.replica.machine().op())
        });
    }

    /// Checks the output before any of it takes effect, and requests its records from the store.
    fn check_output(&mut self, index: usize, inputs: usize, out: &mut Output) -> Check {
        let member = &mut self.members[index];
        let identity = member.store.identity;
        if let Some(line) = out.fault.take() {
            return Err(Violation::new(
                "a member fails only with a reason",
                format!("member {}: {line}", identity.member),
            ));
        }
        self.invariants.check_output_bounds(inputs, out)?;
        let Some(process) = &mut member.process else { return Ok(()) };
        let before = member.store.expected.control.config.as_ref().map(|config| &config.last);
        let before = before.filter(|view| view.lists(identity.member, identity.incarnation));
        self.invariants.check_commit(identity, process.run, before, process.replica.commit())?;
        let entered_before = before.map_or(0, |view| view.number);
        let (fresh, disorder) = process.replica.machine_mut().take_executed();
        self.invariants.check_execution_order(identity, disorder)?;
        fresh.into_iter().try_for_each(|executed| self.invariants.check_executed(identity, executed))?;
        self.invariants.check_multipart_snapshot(identity, process.replica.machine_mut().take_multipart_results())?;
        // A member sends nothing in a view that does not list it. However, the same output may still contain messages
        // from views that it entered and left within this group of inputs.
        let mut entered = entered_before;
        for record in out.persist.drain(..) {
            self.invariants.check_record(&member.store.expected, &record)?;
            let wrong = |line| Violation::new("a record fits the store", format!("member {}: {line}", identity.member));
            member.store.request(record).map_err(wrong)?;
            entered = member.entered_view().map_or(entered, |view| view.number);
        }
        for send in &out.send {
            self.invariants.check_message_view(identity, (entered_before, entered), &send.message)?;
        }
        self.check_serving(index, out.serving)?;
        if self.events.is_multiple_of(COMPARE_ONE_IN) { self.compare(index) } else { Ok(()) }
    }

    fn check_serving(&mut self, index: usize, serving: Option<bool>) -> Check {
        let member = &mut self.members[index];
        let Some(process) = &mut member.process else { return Ok(()) };
        let Some(serving) = serving else { return Ok(()) };
        process.serving = serving;
        if !serving {
            return Ok(());
        }
        let run = process.run;
        let executed = process.replica.status().executed_op;
        let member = &self.members[index];
        let asked = &member.store.expected;
        self.invariants.check_new_primary(member.store.identity, run, member.entered_view(), asked, executed)
    }

    /// Compares the core's view of its store with what it asked the store to hold.
    fn compare(&self, index: usize) -> Check {
        let member = &self.members[index];
        let Some(process) = &member.process else { return Ok(()) };
        let compared = member.store.compare(&process.replica.control(), &process.replica.log_viewstamps());
        let name = member.store.identity.member;
        compared
            .map_err(|line| Violation::new("the core knows the content of its store", format!("member {name}: {line}")))
    }

    /// A core that has just started must be in a state from the common history.
    pub(crate) fn check_start(&mut self, index: usize) -> Check {
        let member = &mut self.members[index];
        let identity = member.store.identity;
        let Some(process) = &mut member.process else { return Ok(()) };
        let (_, disorder) = process.replica.machine_mut().take_executed();
        self.invariants.check_execution_order(identity, disorder)?;
        let status = process.replica.status();
        if self.plan.kind_of(index) == rsm::Kind::Replica {
            let executed = super::machine::Executed { op: status.executed_op, hash: status.state_hash };
            self.invariants.check_executed(identity, executed)?;
        }
        self.compare(index)
    }

    fn carry_out(&mut self, index: usize, out: Output) -> Check {
        let dies = self.faults_enabled && self.dice.chance(self.plan.store.crash_in_output);
        let cut = if dies { self.dice.index(out.send.len() + 1) } else { usize::MAX };
        for send in out.send.into_iter().take(cut) {
            let member = &mut self.members[index];
            if member.store.is_durable(send.after) {
                self.transmit(index, send)?;
            } else if let Some(process) = &mut member.process {
                let last = member.store.last_token();
                if send.after > last {
                    let detail =
                        format!("{} after record {}, the last is {last}", brief_message(&send.message), send.after);
                    return Err(Violation::new("a message waits for an existing record", detail));
                }
                process.held.push(send);
            }
        }
        if dies {
            self.crash_and_restart(index)?;
            if self.members[index].process.is_none() {
                self.invariants.counters.hit("crashes in the midst of an output");
                return Ok(());
            }
        }
        if self.plan.workload == Workload::Locks {
            self.edge_after_step(index, out.serving);
            self.check_ended_sessions()?;
            self.check_new_grants()?;
            self.check_permits()?;
        }
        for (tag, answer) in out.answers {
            if self.plan.workload == Workload::Locks {
                self.on_command_answered(index, tag, answer)?;
                continue;
            }
            let Some((client, operation)) = self.clients.attempts.close(tag) else {
                return Err(Violation::new("a command is answered once", format!("tag {tag} by member {}", index + 1)));
            };
            match &answer {
                Ok(bytes) => {
                    self.invariants.counters.hit("answers ok");
                    self.check_answer(&operation, bytes)?;
                }
                Err(rsm::Rejection::Unknown) => self.invariants.counters.hit("answers unknown"),
                Err(rsm::Rejection::Busy) => self.invariants.counters.hit("answers busy"),
                Err(_) => {}
            }
            if let [Some(delay), _] = self.network.client_arrivals(&mut self.dice) {
                self.schedule(delay, Event::Answer { client, tag, answer });
            }
        }
        self.flush(index);
        Ok(())
    }

    pub(crate) fn transmit(&mut self, index: usize, send: rsm::Send) -> Check {
        let member = &self.members[index];
        let identity = member.store.identity;
        let cluster = member.cluster();
        assert!(member.store.is_durable(send.after), "no message leaves before its record is durable");
        let to = (send.to.0 as usize).wrapping_sub(1);
        if to >= self.members.len() || to == index {
            let detail = format!("member {} sends {} to {}", index + 1, brief_message(&send.message), send.to);
            return Err(Violation::new("messages go to other members", detail));
        }
        self.invariants.check_sent_message(identity, &send.message)?;
        if let Some(guard) = self.mirror_log(index) {
            self.invariants.check_ack_is_mirrored(identity, &send.message, guard)?;
        }
        let [first, second] = self.network.arrivals(&mut self.dice, index, to);
        if let Some(delay) = second {
            let message: Message = send.message.clone();
            self.schedule(delay, Event::Arrive { to, cluster, from: identity, message });
        }
        if let Some(delay) = first {
            self.schedule(delay, Event::Arrive { to, cluster, from: identity, message: send.message });
        }
        Ok(())
    }

    /// Starts a flush if any records are pending. All currently pending records become durable together (group commit).
    fn flush(&mut self, index: usize) {
        let member = &mut self.members[index];
        let token = member.store.last_token();
        let slow = member.flush_is_slow;
        let Some(process) = &mut member.process else { return };
        if process.flushing || member.store.is_durable(token) {
            return;
        }
        process.flushing = true;
        let run = process.run;
        let usual = self.slowness.map_or(self.plan.store.flush_us, |slowness| slowness.flush_us);
        let range = if slow { self.plan.store.slow_flush_us } else { usual };
        let delay = self.dice.between(range);
        self.schedule(delay, Event::Flushed(index, run, token));
    }

    pub(crate) fn on_flushed(&mut self, index: usize, run: Run, token: RecordNumber) -> Check {
        let member = &mut self.members[index];
        let Some(process) = member.process.as_mut().filter(|process| process.run == run) else { return Ok(()) };
        let pause = process.paused_until.saturating_sub(self.now);
        if pause > 0 {
            self.schedule(pause, Event::Flushed(index, run, token));
            return Ok(());
        }
        process.flushing = false;
        if self.faults_enabled && self.media_dice.chance(self.plan.medium.crash_in_flush) {
            self.crash_and_restart(index)?;
            if !self.is_running(index, run) {
                self.invariants.counters.hit("crashes in the midst of a flush");
                return Ok(());
            }
        }
        let member = &mut self.members[index];
        self.trace.note(self.now, [4, index as u64, token], || format!("  {} durable to {token}", index + 1));
        let holder = member.store.identity.incarnation;
        let Flushed { records, abandoned_snapshots: no_room } = match member.store.flush(token) {
            Ok(flushed) => flushed,
            Err(error) => return self.medium_failed(index, &error),
        };
        records.iter().try_for_each(|record| self.invariants.on_durable(holder, record))?;
        if self.faults_enabled && self.dice.chance(self.plan.store.crash_at_flush) {
            self.crash_and_restart(index)?;
            if !self.is_running(index, run) {
                self.invariants.counters.hit("crashes between flush and send");
                return Ok(());
            }
        }
        let member = &mut self.members[index];
        let Some(process) = &mut member.process else { return Ok(()) };
        process.abandoned_snapshots.extend(&no_room);
        let free = process.release(|after| member.store.is_durable(after));
        free.into_iter().try_for_each(|send| self.transmit(index, send))?;
        let delay = self.dice.between(self.plan.store.report_us);
        self.invariants.counters.add("snapshots without room", no_room.len() as u64);
        self.schedule(delay, Event::Input(index, run, Input::Durable { record_number: token }));
        self.flush(index);
        Ok(())
    }
}

fn input_code(input: &Input) -> u64 {
    match input {
        Input::Tick => 0,
        Input::Message { from, message, .. } => from.member.0 << 32 | message_code(message),
        Input::Submit { tag, .. } => 1 << 40 | tag,
        Input::Durable { record_number: token } => 2 << 40 | token,
        Input::Unreachable { member, .. } => 3 << 40 | member.0,
        Input::HandOver { to } => 4 << 40 | to.map_or(0, |to| to.0),
        Input::Change { tag, .. } => 5 << 40 | tag,
        Input::Damaged { .. } => 6 << 40,
        Input::Mirrored { upto } => 7 << 40 | upto.map_or(0, |upto| upto.op),
        Input::NoRoom { viewstamp } => 8 << 40 | viewstamp.op,
        Input::SkippedRead { entries } => 9 << 40 | entries.len() as u64,
    }
}

/// Kind and size class of a message, for the trace hash.
fn message_code(message: &Message) -> u64 {
    match message {
        Message::Append { view, entries, commit, .. } => 1 << 24 ^ view << 16 ^ commit.op ^ entries.len() as u64,
        Message::Ack { view, verified, .. } => 2 << 24 ^ view << 16 ^ verified.op,
        Message::Heartbeat { view, commit, .. } => 3 << 24 ^ view << 16 ^ commit.op,
        Message::Paxos(message) => {
            4 << 24 ^ message.instance_and_ballot().map_or(0, |(instance, _, ballot)| instance << 8 ^ ballot.round)
        }
        Message::Report { view, last, .. } => 5 << 24 ^ view << 16 ^ last.op,
        Message::PreVote { view } => 6 << 24 ^ view,
        Message::PreVoteAnswer { view, yes, .. } => 7 << 24 ^ view << 1 ^ u64::from(*yes),
        _ => 8 << 24,
    }
}

fn describe_input(input: &Input) -> String {
    match input {
        Input::Tick => "tick".to_owned(),
        Input::Message { from, message, .. } => {
            format!("{} ({}): {}", from.member, from.incarnation, brief_message(message))
        }
        Input::Submit { tag, .. } => format!("submit {tag}"),
        Input::Durable { record_number: token } => format!("durable {token}"),
        Input::Unreachable { member, .. } => format!("unreachable {member}"),
        Input::HandOver { to } => format!("hand over to {to:?}"),
        Input::Change { tag, change } => format!("change {tag}: {change:?}"),
        Input::Damaged { damage } => format!("damaged: {damage:?}"),
        Input::Mirrored { upto } => format!("guarded {upto:?}"),
        Input::NoRoom { viewstamp } => format!("no room for the snapshot of {viewstamp}"),
        Input::SkippedRead { entries } => format!("{} skipped entries are read", entries.len()),
    }
}
