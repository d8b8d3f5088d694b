//! Opening a session.
//!
//! The client sends the same nonce to all servers and with every retry, so if a server has opened the session but its
//! answer was lost, a retry returns the same session. The lease is measured from the first transmission of the nonce
//! (L3).
//!
//! The client picks a new nonce if too little of that lease would be left:
//!
//! - after an answer that arrived once the lease had expired. The unused session expires on its own. The server that
//!   answered is the primary, so the client asks it again immediately. If the client tried dead servers first, a short
//!   lease could expire again.
//! - before a retry that is sent more than one lease after the first transmission.
//! - before a retry that is sent more than a quarter of the lease after the first transmission, if
//!   the last answer was "busy". A busy server has opened no session, and it can stay busy for a
//!   long time.

use lock_protocol::{ClientIdentity, Open, Opened, Refusal};

use crate::core::clock::Clocks;
use crate::core::session::Session;

/// An attempt to open a session, including all retries.
#[derive(Debug)]
pub struct Opening {
    open: Open,
    first_sent: Option<Clocks>,
    /// The boot time of the last transmission, in ns.
    last_sent_ns: u64,
    /// The last answer was "busy".
    is_busy: bool,
    /// The session for this nonce cannot be used, so the next transmission needs a new nonce.
    is_spent: bool,
}

/// What the client does after an answer to an open request.
#[derive(Debug)]
pub enum OpenStep {
    /// The session and its nonce, which proves ownership on later connections.
    Opened(Session, u128),
    /// This server cannot open the session now.
    Again(Refusal),
    /// Ask the same server again, with a new nonce. It is the primary, but the old nonce's session cannot be used.
    Anew {
        /// This server's answer, for error messages.
        answer: String,
    },
    /// The server rejected the request itself, for this reason.
    Refused(String),
}

impl Opening {
    /// Starts with the request `open`, which must have a random nonce.
    pub fn new(open: Open) -> Self {
        Opening { open, first_sent: None, last_sent_ns: 0, is_busy: false, is_spent: false }
    }

    /// Like [`Opening::new`], but the first transmission chooses the nonce.
    pub(crate) fn without_nonce(lease_ms: u64, identity: ClientIdentity) -> Self {
        Opening { is_spent: true, ..Opening::new(Open { nonce: 0, lease_ms, identity }) }
    }

    /// Returns the message to send now. `fresh_nonce` is random, and replaces a nonce that is too
    /// old.
    pub fn transmit(&mut self, now: Clocks, fresh_nonce: u128) -> Open {
        if self.is_spent || self.is_too_old(now) {
            self.open.nonce = fresh_nonce;
            self.first_sent = None;
        }
        self.is_spent = false;
        self.is_busy = false;
        self.first_sent.get_or_insert(now);
        self.last_sent_ns = now.boot_ns;
        self.open.clone()
    }

    /// Whether this is the nonce of the last transmission. An answer to any other nonce must not be used, because its
    /// lease began earlier (L3).
    pub(crate) fn has_nonce(&self, nonce: u128) -> bool {
        self.open.nonce == nonce
    }

    /// Handles the answer to a transmission with the current nonce.
    pub fn on_answer(&mut self, answer: Result<Opened, Refusal>, now: Clocks) -> OpenStep {
        match answer {
            Ok(opened) => match self.session_of(opened, now) {
                Ok(session) => OpenStep::Opened(session, self.open.nonce),
                Err(answer) => {
                    self.is_spent = true;
                    OpenStep::Anew { answer }
                }
            },
            Err(Refusal::Invalid(answer) | Refusal::Denied(answer)) => OpenStep::Refused(answer),
            Err(Refusal::SessionGone) => {
                self.is_spent = true;
                OpenStep::Anew { answer: Refusal::SessionGone.to_string() }
            }
            Err(refusal) => {
                self.is_busy = matches!(refusal, Refusal::Busy(_));
                OpenStep::Again(refusal)
            }
        }
    }

    /// Whether the first transmission is so old that too little of the lease would be left.
    fn is_too_old(&self, now: Clocks) -> bool {
        let age_ns = self.first_sent.map_or(0, |first| now.boot_ns.saturating_sub(first.boot_ns));
        let most_ms = if self.is_busy { self.open.lease_ms / 4 } else { self.open.lease_ms };
        age_ns / 1_000_000 > most_ms
    }

    /// The session from an answer, if its lease is still valid.
    fn session_of(&self, opened: Opened, now: Clocks) -> Result<Session, String> {
        let Some(first_sent) = self.first_sent else {
            return Err("the member sent an unexpected response; this is a bug, so please report it".to_owned());
        };
        let Some(mut session) = Session::opened(opened, first_sent) else {
            return Err(format!(
                "the member granted an invalid lease of {} ms; please report this bug",
                opened.lease_ms
            ));
        };
        if session.deadline_ns() <= now.boot_ns {
            return Err("opening the session took longer than its lease".to_owned());
        }
        session.on_answered(now.boot_ns.saturating_sub(self.last_sent_ns));
        Ok(session)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use lock_protocol::{ClientIdentity, SessionId};

    use super::*;

    fn opening() -> Opening {
        Opening::new(Open { nonce: 1, lease_ms: 1000, identity: ClientIdentity::default() })
    }

    fn at(ms: u64) -> Clocks {
        Clocks { boot_ns: ms * 1_000_000, real_ns: ms * 1_000_000 }
    }

    #[test]
    fn l3_a_retried_open_has_the_same_nonce_and_a_lease_from_the_first_transmission() {
        let mut opening = opening();
        let first = opening.transmit(at(100), 2);
        assert_matches!(opening.on_answer(Err(Refusal::ViewChanging), at(200)), OpenStep::Again(_));
        assert_eq!(opening.transmit(at(600), 2), first);
        let opened = Opened { session: SessionId(7), lease_ms: 1000 };
        let OpenStep::Opened(session, nonce) = opening.on_answer(Ok(opened), at(700)) else { panic!() };
        assert_eq!((session.deadline_ns(), nonce), (1_000_000_000, 1), "100 ms + 1000 ms - the margin of 100 ms");
    }

    #[test]
    fn l3_an_open_delayed_by_a_busy_server_still_gets_a_full_lease() {
        let busy = || Err(Refusal::Busy("restored".to_owned()));
        let mut opening = opening();
        let first = opening.transmit(at(100), 2);
        assert_matches!(opening.on_answer(busy(), at(110)), OpenStep::Again(_));
        assert_eq!(opening.transmit(at(350), 2), first, "a quarter of the lease has not passed");
        assert_matches!(opening.on_answer(busy(), at(352)), OpenStep::Again(_));
        assert_eq!(opening.transmit(at(800), 2).nonce, 2);
        let opened = Opened { session: SessionId(7), lease_ms: 1000 };
        let OpenStep::Opened(session, nonce) = opening.on_answer(Ok(opened), at(900)) else { panic!() };
        assert_eq!((session.deadline_ns(), nonce), (1_700_000_000, 2));
    }

    #[test]
    fn l3_an_open_without_an_answer_for_a_lease_gets_a_new_nonce() {
        let mut opening = opening();
        let first = opening.transmit(at(100), 2);
        assert_eq!(opening.transmit(at(1100), 2), first);
        assert_eq!(opening.transmit(at(1101), 3).nonce, 3);
        let opened = Opened { session: SessionId(7), lease_ms: 1000 };
        assert_matches!(opening.on_answer(Ok(opened), at(1102)), OpenStep::Opened(_, 3));
    }

    #[test]
    fn l3_an_answer_after_lease_expiry_leads_to_a_new_session() {
        let mut opening = opening();
        opening.transmit(at(100), 2);
        let opened = Opened { session: SessionId(7), lease_ms: 1000 };
        assert_matches!(opening.on_answer(Ok(opened), at(1000)), OpenStep::Anew { .. });
        assert_eq!(opening.transmit(at(1100), 3).nonce, 3);
        let opened = Opened { session: SessionId(8), lease_ms: 1000 };
        let OpenStep::Opened(session, nonce) = opening.on_answer(Ok(opened), at(1200)) else { panic!() };
        assert_eq!((session.deadline_ns(), nonce), (2_000_000_000, 3));
    }
}
