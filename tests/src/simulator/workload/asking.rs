//! Clients of the register and the key-value store. Each client has one outstanding command, which it sends to the
//! member that it believes to be the primary.

use std::collections::BTreeMap;

use rsm::{Input, Rejection, Tag};

use super::kv::{Call, Recorder};
use super::register::{CommandId, encode_command};
use crate::simulator::invariants::Check;
use crate::simulator::plan::Workload;
use crate::simulator::world::{Event, World};

/// What a client does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Another command after a pause.
    Another,
    /// The same command again, because it was certainly not executed.
    Again,
}

/// What a client asks for.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    /// A register command. `horizon` is the highest op that clients knew of when it was first sent.
    Write { command: CommandId, length_bytes: usize, horizon: u64 },
    /// A key-value store operation.
    Call(Call),
}

/// An outstanding command.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    operation: Operation,
    /// Current attempt.
    tag: Option<Tag>,
}

/// A client.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    /// Index of the member that it sends commands to.
    pub(crate) believed_primary: usize,
    request: Option<Request>,
    next_number: u64,
}

/// Time in µs after which a client gives up.
pub(crate) const TIMEOUT_US: u64 = 1_000_000;
/// Delay after a rejection, in µs.
pub(crate) const RETRY_US: (u64, u64) = (1_000, 60_000);

impl Client {
    pub(crate) fn new(id: u64) -> Self {
        Client { id, believed_primary: 0, request: None, next_number: 1 }
    }

    /// A new command name.
    pub(crate) fn name(&mut self) -> CommandId {
        let number = self.next_number;
        self.next_number += 1;
        (self.id, number)
    }

    /// Interprets a rejection: which member to try next, and whether the command was certainly not executed.
    pub(crate) fn on_rejection(&mut self, rejection: &Rejection, members: usize, other: usize) -> Next {
        match rejection {
            Rejection::NotPrimary { hint } => {
                self.believed_primary =
                    hint.as_deref().and_then(index_of).filter(|index| *index < members).unwrap_or(other);
                Next::Again
            }
            Rejection::ViewChanging => {
                self.believed_primary = other;
                Next::Again
            }
            Rejection::Busy => Next::Again,
            Rejection::Unknown => Next::Another,
        }
    }
}

/// A member's address in the simulator.
pub(crate) fn address_of(index: usize) -> String {
    format!("member-{}:1", index + 1)
}

/// Index of the member with this address.
pub(crate) fn index_of(address: &str) -> Option<usize> {
    address.strip_prefix("member-")?.strip_suffix(":1")?.parse::<usize>().ok()?.checked_sub(1)
}

/// Attempts by tag.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    last_tag: Tag,
    open: BTreeMap<Tag, (usize, Operation)>,
}

impl Attempts {
    /// Tag for a new attempt.
    pub(crate) fn next_tag(&mut self) -> Tag {
        self.last_tag += 1;
        self.last_tag
    }

    fn open(&mut self, client: usize, operation: Operation) -> Tag {
        let tag = self.next_tag();
        self.open.insert(tag, (client, operation));
        tag
    }

    /// Closes an attempt that a core has answered. Returns `None` if it had already been answered.
    pub(crate) fn close(&mut self, tag: Tag) -> Option<(usize, Operation)> {
        self.open.remove(&tag)
    }
}

/// All the clients in a run.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) clients: Vec<Client>,
    pub(crate) attempts: Attempts,
    pub(crate) recorder: Recorder,
}

/// Number of keys, kept small so that clients compete.
const KEYS: u64 = 3;

impl World {
    pub(crate) fn on_ask(&mut self, index: usize) {
        if self.clients_are_stopped {
            return;
        }
        let length_bytes = self.dice.between(self.plan.command_bytes) as usize;
        let horizon = self.invariants.highest_known_op();
        let Clients { clients, attempts, recorder: book } = &mut self.clients;
        let client = &mut clients[index];
        if client.request.is_none() {
            let operation = match self.plan.workload {
                Workload::Kv => Operation::Call(book.call(&mut self.dice, KEYS)),
                _ => Operation::Write { command: client.name(), length_bytes, horizon },
            };
            client.request = Some(Request { operation, tag: None });
        }
        let Some(request) = &mut client.request else { return };
        let tag = attempts.open(index, request.operation.clone());
        request.tag = Some(tag);
        let to = client.believed_primary;
        if let [Some(delay), _] = self.network.client_arrivals(&mut self.dice) {
            self.schedule(delay, Event::Request { to, client: index, tag });
        }
        self.schedule(TIMEOUT_US, Event::Timeout { client: index, tag });
    }

    pub(crate) fn on_request(&mut self, to: usize, client: usize, tag: Tag) {
        if self.members[to].process.is_none() {
            let answer = Err(Rejection::NotPrimary { hint: None });
            self.schedule(1_000, Event::Answer { client, tag, answer });
            return;
        }
        let Some((_, operation)) = self.clients.attempts.open.get(&tag) else { return };
        let command = match operation {
            Operation::Write { command, length_bytes, .. } => encode_command(*command, *length_bytes),
            Operation::Call(call) => call.command(),
        };
        let urgent = self.dice.chance(50_000);
        self.deliver(to, Input::Submit { tag, command, urgent });
    }

    /// Checks an answer as soon as the core produces it, whether or not the client receives it.
    pub(crate) fn check_answer(&self, operation: &Operation, answer: &[u8]) -> Check {
        match operation {
            Operation::Write { command, horizon, .. } => self.invariants.check_answer(*command, *horizon, answer),
            Operation::Call(_) => Ok(()),
        }
    }

    pub(crate) fn on_answer(&mut self, index: usize, tag: Tag, answer: Result<Vec<u8>, Rejection>) -> Check {
        if let Ok(bytes) = &answer {
            self.answers_ok += 1;
            self.invariants.note_answer(bytes);
        }
        let other = self.dice.index(self.members.len());
        let client = &mut self.clients.clients[index];
        let Some(request) = client.request.as_mut().filter(|request| request.tag == Some(tag)) else { return Ok(()) };
        request.tag = None;
        let next = match &answer {
            Ok(_) => Next::Another,
            Err(rejection) => client.on_rejection(rejection, self.members.len(), other),
        };
        let wait = match next {
            Next::Another => {
                let request = client.request.take();
                let wait = self.dice.between(self.plan.think_us) + self.pacing_us();
                match (request.map(|request| request.operation), &answer) {
                    (Some(Operation::Call(call)), Ok(bytes)) => self.clients.recorder.returned(call, bytes)?,
                    (Some(Operation::Call(call)), Err(_)) => self.clients.recorder.record_unknown(call),
                    _ => {}
                }
                wait
            }
            Next::Again => self.dice.between(RETRY_US),
        };
        self.schedule(wait, Event::Ask(index));
        Ok(())
    }

    /// A client gives up. The command may still be executed.
    pub(crate) fn on_timeout(&mut self, index: usize, tag: Tag) {
        let other = self.dice.index(self.members.len());
        let client = &mut self.clients.clients[index];
        if client.request.as_ref().is_some_and(|request| request.tag == Some(tag)) {
            if let Some(Request { operation: Operation::Call(call), .. }) = client.request.take() {
                self.clients.recorder.record_unknown(call);
            }
            client.believed_primary = other;
            self.invariants.counters.hit("client timeouts");
            self.schedule(0, Event::Ask(index));
        }
    }
}
