//! Bugs that tests inject one at a time, to prove that the tests catch them.
//!
//! The code asks `is`, which is the constant `false` in a normal build. With the feature
//! `mutants`, it compares the bug with the one that `switch_on` set for the current thread.

use crate::{Decree, Message};

bug_switch::known_bugs! {
    /// An injected bug.
    pub enum Mutant {
        /// An acceptor answers before its promise or vote is durable.
        AnswersBeforePersist,
        /// A node promises and votes in an instance that it knows to be decided.
        VotesFinishedInstanceAgain,
        /// Ballots have no incarnation, any node may propose, and acceptors do not compare the values
        /// of one ballot.
        ReusesBallotAfterRebirth,
        /// A node takes part and is counted whatever its incarnation is.
        IgnoresIncarnations,
        /// A proposer always uses its own value.
        ChoosesFreely,
        /// One promise and one vote are enough.
        QuorumOfOne,
        /// Each node skips phase 1 in its first attempt.
        AllOwnRoundZero,
        /// The owner of round 0 uses it again, for another value.
        RepeatsRoundZero,
    }
}

/// The second vote in a decided instance, with [`Mutant::VotesFinishedInstanceAgain`].
pub(crate) fn second_vote<V: Decree>(message: Message<V>) -> Option<Message<V>> {
    if !is(Mutant::VotesFinishedInstanceAgain) {
        return None;
    }
    match message {
        Message::Prepare { instance, parent, ballot } => {
            Some(Message::Promise { instance, parent, ballot, vote: None })
        }
        Message::Accept { instance, parent, ballot, value } => {
            Some(Message::Accepted { instance, parent, ballot, value_hash: value.hash() })
        }
        _ => None,
    }
}

#[cfg(test)]
#[allow(clippy::let_underscore_must_use, reason = "scenes are set up by messages whose effects do not matter")]
mod tests {
    use super::{Mutant, switch_on};
    use crate::plan::Plan;
    use crate::{Decree, Effects, Message, Node, Sender, world};

    /// Number of seeds for each cluster size, as in `tests/simulation.rs`.
    const SEEDS: u64 = 10_000;

    fn assert_caught(mutant: Mutant) {
        switch_on(Some(mutant));
        let caught = (0..SEEDS).find_map(|seed| {
            [3, 5].into_iter().find_map(|nodes| world::run(seed, nodes).err().map(|broken| (seed, nodes, broken)))
        });
        switch_on(None);
        let (seed, nodes, broken) = caught.unwrap_or_else(|| panic!("{mutant:?} is not caught"));
        println!("{mutant:?}: seed {seed}, {nodes} nodes: {broken}");
    }

    macro_rules! mutants {
        ($($name:ident: $mutant:ident,)*) => {$(
            #[test]
            fn $name() {
                assert_caught(Mutant::$mutant);
            }
        )*};
    }

    mutants! {
        answering_before_storing_is_caught: AnswersBeforePersist,
        voting_in_a_finished_instance_again_is_caught: VotesFinishedInstanceAgain,
        ignoring_incarnations_is_caught: IgnoresIncarnations,
        ignoring_earlier_votes_is_caught: ChoosesFreely,
        a_quorum_of_one_is_caught: QuorumOfOne,
        a_second_owner_of_round_zero_is_caught: AllOwnRoundZero,
        a_second_value_in_round_zero_is_caught: RepeatsRoundZero,
    }

    const A: usize = 0;
    const B: usize = 1;
    const C: usize = 2;
    const D: usize = 3;
    const E: usize = 4;

    fn sender(index: usize, rebirths: u128) -> Sender {
        let node = index as u64 + 1;
        Sender { node, incarnation: u128::from(node) * 100 + rebirths }
    }

    /// The message to the node with this index.
    fn message_to(effects: &Effects<Plan>, index: usize) -> Option<Message<Plan>> {
        effects.send.iter().find(|(to, _)| *to == index as u64 + 1).map(|(_, message)| message.clone())
    }

    /// Delivers a message from `from` to `to`, and the answer back. Returns the effects of the
    /// answer.
    fn exchange(nodes: &mut [Node<Plan>], from: Sender, to: usize, asked: &Effects<Plan>) -> Option<Effects<Plan>> {
        let answer = nodes[to].on_message(from, message_to(asked, to)?);
        let (_, message) = answer.send.into_iter().next()?;
        Some(nodes[from.node as usize - 1].on_message(sender(to, 0), message))
    }

    /// C uses its first ballot for value v with A and B. A votes, and the Accept to B is delayed. C
    /// loses its store. In the same round it proposes value w with B, D and E, which vote for it.
    /// Then B gets the delayed Accept, and A asks B and D for their votes. Returns the decided
    /// values.
    fn reborn_proposer(mutant: Option<Mutant>) -> Option<Vec<Plan>> {
        switch_on(mutant);
        let first = Plan::first(5);
        let make = |index, rebirths| {
            let Sender { node, incarnation } = sender(index, rebirths);
            Node::new(node, incarnation, Node::first(first.clone()))
        };
        let mut nodes: Vec<_> = (A..=E).map(|index| make(index, 0)).collect();
        let (first_life, second_life) = (sender(C, 0), sender(C, 1));
        let prepare = nodes[C].propose(first.child(100)).ok()?;
        let _ = exchange(&mut nodes, first_life, A, &prepare)?;
        let late = exchange(&mut nodes, first_life, B, &prepare)?;
        let _ = exchange(&mut nodes, first_life, A, &late)?;

        nodes[C] = make(C, 1);
        let prepare = nodes[C].propose(first.child(200)).ok()?;
        let _ = exchange(&mut nodes, second_life, B, &prepare)?;
        let _ = exchange(&mut nodes, second_life, D, &prepare)?;
        let accept = exchange(&mut nodes, second_life, E, &prepare)?;
        let _ = exchange(&mut nodes, second_life, B, &accept)?;
        let _ = exchange(&mut nodes, second_life, D, &accept)?;
        let mut decided = exchange(&mut nodes, second_life, E, &accept)?.decided;

        let _ = nodes[B].on_message(first_life, message_to(&late, B)?);
        let prepare = nodes[A].propose(first.child(300)).ok()?;
        let _ = exchange(&mut nodes, sender(A, 0), B, &prepare)?;
        let accept = exchange(&mut nodes, sender(A, 0), D, &prepare)?;
        match message_to(&accept, B)? {
            Message::Accept { value, .. } if value.number() == 2 => decided.push(value),
            _ => {}
        }
        Some(decided)
    }

    #[test]
    fn repeating_a_ballot_after_the_loss_of_a_store_is_caught() {
        assert_eq!(reborn_proposer(None), None, "the reborn proposer is no acceptor and proposes nothing");
        let decided = reborn_proposer(Some(Mutant::ReusesBallotAfterRebirth)).expect("the mutant plays the scene");
        let tags: Vec<u64> = decided.iter().map(|plan| plan.tag).collect();
        assert_eq!(tags, [200, 100], "w is decided, and then v is put forward in a higher ballot");
    }
}
