//! The callers that are waiting for answers.
//!
//! Each tag belongs to one caller. If the member stops before it answers, the caller is told that the result is
//! unknown.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use tokio::sync::oneshot;

use super::inbox::{ChangeResult, CommandResult};
use crate::{Rejection, Tag};

/// Number of low bits in a tag that hold the command's index in its group.
const INDEX_BITS: u32 = 12;
/// Maximum number of commands in a group.
pub(super) const SUBMIT_ALL_MAX_COMMANDS: usize = 1 << INDEX_BITS;

/// All waiting callers.
#[derive(Default)]
pub(super) struct Waiters {
    waiters: BTreeMap<u64, Waiter>,
    changes: BTreeMap<Tag, oneshot::Sender<ChangeResult>>,
    last_tag: u64,
}

enum Waiter {
    One(oneshot::Sender<CommandResult>),
    All { missing: usize, answers: Vec<CommandResult>, reply: oneshot::Sender<Vec<CommandResult>> },
}

impl Waiters {
    /// Adds a caller with one command. Returns the tag.
    pub(super) fn add_one(&mut self, reply: oneshot::Sender<CommandResult>) -> Tag {
        self.add(Waiter::One(reply))
    }

    /// Adds a caller with `count` commands, and returns the first one's tag. The other tags follow consecutively.
    pub(super) fn add_all(&mut self, count: usize, reply: oneshot::Sender<Vec<CommandResult>>) -> Tag {
        assert!((1..=SUBMIT_ALL_MAX_COMMANDS).contains(&count), "the handle refuses larger groups");
        self.add(Waiter::All { missing: count, answers: vec![Err(Rejection::Unknown); count], reply })
    }

    /// Adds a caller with a membership change. Returns the tag.
    pub(super) fn add_change(&mut self, reply: oneshot::Sender<ChangeResult>) -> Tag {
        self.last_tag += 1;
        let tag = self.last_tag << INDEX_BITS;
        self.changes.insert(tag, reply);
        tag
    }

    /// Answers a membership change.
    pub(super) fn answer_change(&mut self, tag: Tag, answer: ChangeResult) {
        if let Some(reply) = self.changes.remove(&tag) {
            drop(reply.send(answer));
        }
    }

    /// Answers a command.
    pub(super) fn answer(&mut self, tag: Tag, answer: CommandResult) {
        let number = tag >> INDEX_BITS;
        let index = (tag & (SUBMIT_ALL_MAX_COMMANDS as u64 - 1)) as usize;
        let Entry::Occupied(mut waiter) = self.waiters.entry(number) else { return };
        // A group gets one reply, so its answers are collected until the last one arrives.
        if let Waiter::All { missing: missing @ 2.., answers, .. } = waiter.get_mut() {
            *missing -= 1;
            answers[index] = answer;
            return;
        }
        match waiter.remove() {
            Waiter::One(reply) => drop(reply.send(answer)),
            Waiter::All { mut answers, reply, .. } => {
                answers[index] = answer;
                drop(reply.send(answers));
            }
        }
    }

    fn add(&mut self, waiter: Waiter) -> Tag {
        self.last_tag += 1;
        self.waiters.insert(self.last_tag, waiter);
        self.last_tag << INDEX_BITS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_of_commands_is_answered_together() {
        let mut waiters = Waiters::default();
        let (one, mut one_answer) = oneshot::channel();
        let (all, mut all_answers) = oneshot::channel();
        let first = waiters.add_one(one);
        let second = waiters.add_all(2, all);
        waiters.answer(second + 1, Ok(vec![2]));
        assert!(all_answers.try_recv().is_err());
        waiters.answer(first, Err(Rejection::ViewChanging));
        assert_eq!(one_answer.try_recv(), Ok(Err(Rejection::ViewChanging)));
        waiters.answer(second, Ok(vec![1]));
        assert_eq!(all_answers.try_recv(), Ok(vec![Ok(vec![1]), Ok(vec![2])]));
        waiters.answer(first, Ok(vec![]));
        assert!(waiters.waiters.is_empty());
    }
}
