//! A member only sends messages for the view that it has entered. It only acknowledges and reports what is durable and
//! part of the view's log. Equal viewstamps imply equal bytes.

use rsm::{Identity, Message};

use super::{Check, Invariants, Violation};

impl Invariants {
    /// Checks a message's view. `entered` is the member's view before and after this batch of inputs.
    pub(crate) fn check_message_view(&self, who: Identity, entered: (u64, u64), message: &Message) -> Check {
        let view = match message {
            Message::Append { view, .. }
            | Message::Ack { view, .. }
            | Message::Heartbeat { view, .. }
            | Message::Report { view, .. } => *view,
            _ => return Ok(()),
        };
        if view < entered.0 || view > entered.1 {
            let detail = format!("member {} entered {entered:?} and sends {message:?}", who.member);
            return Err(Violation::new("a member speaks only for the view that it entered", detail));
        }
        Ok(())
    }

    /// Checks the contents of a message that the member sends.
    pub(crate) fn check_sent_message(&mut self, who: Identity, message: &Message) -> Check {
        self.counters.count_message(message);
        let wrong = |rule, what: String| Err(Violation::new(rule, format!("member {}: {what}", who.member)));
        match message {
            Message::Ack { view, verified, .. } => {
                if !self.ledger.ever_held(who.incarnation, *verified) {
                    return wrong("acknowledged entries are durable", format!("{verified} in view {view}"));
                }
                let old = verified.view < *view && !self.ledger.is_committed(*verified);
                let strange = |barrier| old && !self.ledger.is_at_or_before(*verified, barrier);
                if self.ledger.barrier(*view).is_some_and(strange) || verified.view > *view {
                    return wrong(
                        "acknowledged entries are part of the view's log",
                        format!("{verified} in view {view}"),
                    );
                }
                Ok(())
            }
            Message::Append { entries, .. } | Message::Entries { entries, .. } => {
                entries.iter().try_for_each(|entry| self.ledger.note_entry(entry))
            }
            Message::Paxos(paxos::Message::Decided { value }) => self.check_decided_view(value),
            Message::Report { view, last, .. } if !self.ledger.ever_held(who.incarnation, *last) => {
                wrong("reported entries are durable", format!("{last} in view {view}"))
            }
            _ => Ok(()),
        }
    }
}
