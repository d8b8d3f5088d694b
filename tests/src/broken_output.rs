//! Injected bugs that corrupt the output of a replica, for the simulator and the model checker.

use std::sync::Arc;

use rsm::{MemberId, Message, Output, Payload, Record, Send, Slot, SlotState, View};

/// Number of copies of each message in a flood. This is more than the simulator allows for a single input.
const FLOOD_COPIES: usize = 2_000;

/// A replica bug that is visible in its output. The rule numbers refer to the documentation of [`rsm`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputBug {
    /// S11: an acceptor answers before its promise or vote is durable.
    VotesBeforeDurable,
    /// S11: the stored record of a vote omits the promise.
    ForgetsPromise,
    /// S1: a member tells every other member that it is the primary of the decided view.
    AnnouncesOtherView,
    /// S12: each view after the first is stored with two additional learners.
    AddsTwoMembers,
    /// S8: the entries that a primary sends differ from those that it stores.
    AltersEntries,
    /// S8: a member becomes the active primary whenever it stores a promise, a vote or a view.
    ClaimsToServe,
    /// S6: a new store never asks to join.
    NeverJoins,
    /// Each message is sent thousands of times.
    Floods,
    /// Each command is answered twice.
    AnswersTwice,
}

impl OutputBug {
    /// Turns the output of a correct replica into that of a replica with this bug.
    pub(crate) fn corrupt(self, out: &mut Output) {
        for record in &mut out.persist {
            if let Record::Control(control) = record
                && let Some(config) = &mut control.config
            {
                match self {
                    OutputBug::ForgetsPromise if config.vote.is_some() => config.promised = None,
                    OutputBug::AddsTwoMembers if config.last.number > 1 => add_two_learners(&mut config.last),
                    OutputBug::ClaimsToServe => out.serving = Some(true),
                    _ => {}
                }
            }
        }
        for send in &mut out.send {
            self.corrupt_message(send);
        }
        match self {
            OutputBug::NeverJoins => out.send.retain(|send| !matches!(send.message, Message::Join { .. })),
            OutputBug::Floods => out.send = vec![out.send.clone(); FLOOD_COPIES].concat(),
            OutputBug::AnswersTwice => out.answers.extend_from_within(..),
            _ => {}
        }
    }

    fn corrupt_message(self, send: &mut Send) {
        use paxos::Message::{Accepted, Decided, Promise};
        match (self, &mut send.message) {
            (OutputBug::VotesBeforeDurable, Message::Paxos(Promise { .. } | Accepted { .. })) => send.after = 0,
            (OutputBug::AnnouncesOtherView, Message::Paxos(Decided { value })) => value.primary = send.to,
            (OutputBug::AltersEntries, Message::Append { entries, .. }) => {
                for entry in entries {
                    if let Payload::Batch(commands) = &mut Arc::make_mut(entry).payload {
                        commands[0].push(0);
                    }
                }
            }
            _ => {}
        }
    }
}

fn add_two_learners(view: &mut View) {
    for member in [MemberId(101), MemberId(102)] {
        let learner = Slot { member, state: SlotState::Learner, ..view.slots[0].clone() };
        view.slots.push(learner);
    }
}
