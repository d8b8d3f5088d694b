//! Histories of a lock table with and without the injected bugs of transfers and claims.
//!
//! The tests of tests/porcupine read the same histories. `PLUMERIA_WRITE_VECTORS=1` writes them anew.

use lock_protocol::{
    ClientIdentity, Command, FencingToken, LockName, Mode, Open, Outcome, Request, RequestNumber, SessionId,
};
use lock_server::machine::{Machine, Op, Reply};
use lock_server::mutant::{self, Mutant};
use plumeria_tests::linearizability::locks::{Action, Answer, Claim, History, Operation, Transfer, View, check};
use rsm::StateMachine;

/// A lock table and its history. Op numbers serve as times.
#[derive(Default)]
struct Table {
    machine: Machine,
    history: History,
}

impl Table {
    fn apply(&mut self, op: &[u8]) -> Reply {
        Reply::decode(&self.machine.apply(self.machine.applied() + 1, op)).expect("a reply")
    }

    fn record(&mut self, session: SessionId, action: Action, answer: Answer) {
        let now = self.machine.applied();
        self.history.add("a", Operation { session: session.0, action, called: now, returned: Some((now, answer)) });
    }

    /// A new session asks for the lock, with or without a ticket, and uses it for a moment.
    fn take(&mut self, ticket: Option<u64>) -> Option<(SessionId, FencingToken)> {
        let open = Open { nonce: self.machine.applied().into(), lease_ms: 60_000, identity: ClientIdentity::default() };
        self.apply(&Op::Open(open).encode());
        let (session, floor) = (SessionId(self.machine.applied()), RequestNumber(1));
        let request = Request { number: floor, command: Command::Acquire { name: name(), mode: Mode::Exclusive } };
        let reply = self.apply(&match ticket {
            Some(from) => Op::Claim { session, floor, request, digest: from.into(), quota: None }.encode(),
            None => Op::Request { session, floor, request }.encode(),
        });
        let token = if let Reply::Outcome(Outcome::Granted { token, .. }) = reply { Some(token.0) } else { None };
        if let Some(from) = ticket {
            self.history.add_claim("a", Claim { from, called: self.machine.applied(), token });
        }
        self.record(session, Action::Acquire { mode: Mode::Exclusive }, Answer::Granted { token: token? });
        self.record(session, Action::Release { token: token? }, Answer::Done);
        Some((session, FencingToken(token?)))
    }

    /// Returns the ticket.
    fn transfer(&mut self, (session, token): (SessionId, FencingToken)) -> u64 {
        let (floor, digest) = (RequestNumber(2), token.0.into());
        let request = Request { number: floor, command: Command::Release { name: name(), token, requeue: None } };
        self.apply(&Op::Transfer { session, floor, request, digest, within_ms: 1000, quota: None }.encode());
        self.history.add_transfer("a", Transfer { from: token.0, until: self.machine.applied() + 1000 });
        token.0
    }
}

fn name() -> LockName {
    LockName::new("a").expect("a name")
}

/// Another client asks for a parked lock. The job is delivered again during its run, and after it has planned a retry.
fn history() -> History {
    let mut table = Table::default();
    let sender = table.take(None).expect("the lock is free");
    let ticket = table.transfer(sender);
    table.take(None);
    if let Some(worker) = table.take(Some(ticket))
        && table.take(Some(ticket)).is_none()
    {
        let retry = table.transfer(worker);
        table.take(Some(ticket));
        table.take(Some(retry));
    }
    table.history
}

#[test]
fn each_injected_bug_of_transfers_and_claims_gives_a_history_that_is_refused() {
    for (file, history, fault) in [
        ("transfers", history(), None),
        ("transfer-frees", mutant::with(Mutant::TransferFrees, history), Some("did not keep other clients out")),
        ("claims-twice", mutant::with(Mutant::ClaimsTwice, history), Some("was claimed twice")),
        ("claim-ignores-secret", mutant::with(Mutant::ClaimIgnoresSecret, history), Some("was claimed twice")),
    ] {
        let expected = fault.map(|fault| format!("the ticket for lock \"a\" from the grant 2 {fault}"));
        assert_eq!(check(&history, View::Users).err().map(|violation| violation.to_string()), expected);
        let path = format!("{}/porcupine/testdata/{file}.jsonl", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("PLUMERIA_WRITE_VECTORS").is_some() {
            history.write(&mut std::fs::File::create(&path).expect("a file")).expect("written");
        }
        assert_eq!(History::read(&std::fs::read(path).expect("a file")[..]).expect("a history"), history);
    }
}

#[test]
fn a_claim_with_the_old_token_or_after_another_grant_is_refused() {
    for token in [1, 99] {
        let mut history = history();
        history.add_claim("a", Claim { from: 1, called: 0, token: Some(token) });
        assert!(check(&history, View::Users).is_err_and(|violation| violation.to_string().ends_with("the next grant")));
    }
}
