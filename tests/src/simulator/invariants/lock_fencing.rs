//! A protected resource never accepts a write from an older grant after one from a newer grant, and only rejects writes
//! from grants that have ended.

use lock_protocol::{FencingToken, LockName, Query, QueryAnswer, SessionId};

use super::{Check, Invariants, Violation};

impl Invariants {
    /// The resource rejected a token, so its grant must have ended.
    pub(crate) fn rejected_token(&self, session: SessionId, name: &LockName, token: FencingToken) -> Check {
        let Some(machine) = self.ledger.reference().locks() else { return Ok(()) };
        let QueryAnswer::Inspect(entry) = machine.on_read(&Query::Inspect { name: name.clone() }) else {
            return Ok(());
        };
        if entry.holders.iter().any(|holder| holder.session == session && holder.token == token) {
            let detail =
                format!("{name}: session {session} holds it with token {token:?}, and another has shown a greater one");
            return Err(Violation::new("the fencing token of a current grant is the greatest", detail));
        }
        Ok(())
    }

    /// The resource accepted a write. No other write may have happened since the writer read.
    pub(crate) fn accepted_write(&self, name: &LockName, token: FencingToken, value: u64, written: u64) -> Check {
        if written == value + 1 {
            return Ok(());
        }
        let detail = format!("{name}: {written} is written with token {token:?} over {value}");
        Err(Violation::new("no write is lost under a lock and its token", detail))
    }
}
