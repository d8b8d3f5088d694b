//! Questions to the holders on one connection, each asking whether a lock is in use (L45).
//!
//! # Invariant
//!
//! An asker only hears "yes" from an answer that the holder gave after the question was asked. This holds because each
//! question is new, has a single asker, and can only be answered after it was sent.

use lock_protocol::{LockName, Mode, QUESTIONS_MAX, Question, SessionId};

/// The open questions on one connection. `A` represents an asker, and is dropped if the answer is no.
#[derive(Debug)]
pub struct Questions<A> {
    last_number: u64,
    unsent: Vec<(Question, A)>,
    sent: Vec<(u64, A)>,
}

impl<A> Default for Questions<A> {
    fn default() -> Self {
        Questions { last_number: 0, unsent: Vec::new(), sent: Vec::new() }
    }
}

impl<A> Questions<A> {
    /// Adds a question. If the client is already [`QUESTIONS_MAX`] questions behind, the answer is no.
    pub fn ask(&mut self, session: SessionId, name: LockName, mode: Mode, asker: A) {
        if self.unsent.len() + self.sent.len() < QUESTIONS_MAX {
            self.last_number += 1;
            self.unsent.push((Question { number: self.last_number, session, name, mode }, asker));
        }
    }

    /// Number of questions that [`Questions::send`] would return.
    pub fn unsent(&self) -> usize {
        self.unsent.len()
    }

    /// Takes the questions for a response to the client.
    pub fn send(&mut self) -> Vec<Question> {
        let mut questions = Vec::new();
        for (question, asker) in self.unsent.drain(..) {
            self.sent.push((question.number, asker));
            questions.push(question);
        }
        questions
    }

    /// Resolves all questions that were sent, and returns the askers of those with these numbers.
    pub fn on_answers(&mut self, in_use: &[u64]) -> Vec<A> {
        // Any numbers beyond this limit cannot belong to open questions, and must not cost time.
        let in_use = &in_use[..in_use.len().min(QUESTIONS_MAX)];
        self.sent.drain(..).filter(|(number, _)| in_use.contains(number)).map(|(_, asker)| asker).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(questions: &mut Questions<usize>, asker: usize) {
        questions.ask(SessionId(1), LockName::new("a").expect("a name"), Mode::Exclusive, asker);
    }

    #[test]
    fn l45_an_answer_counts_only_for_a_question_that_was_sent_and_only_once() {
        let mut questions = Questions::default();
        ask(&mut questions, 1);
        let first = questions.send()[0].number;
        ask(&mut questions, 2);
        assert_eq!(questions.on_answers(&[first, first + 1]), [1]);

        let second = questions.send()[0].number;
        assert!(questions.on_answers(&[first]).is_empty());
        assert!(questions.on_answers(&[second]).is_empty(), "the fetch before has answered it with no");
    }

    #[test]
    fn pending_questions_for_a_silent_client_are_limited() {
        let mut questions = Questions::default();
        for asker in 0..2 * QUESTIONS_MAX {
            ask(&mut questions, asker);
        }
        assert_eq!(questions.send().len(), QUESTIONS_MAX);
        ask(&mut questions, 0);
        assert_eq!(questions.unsent(), 0);
    }
}
