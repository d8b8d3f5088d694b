//! Lock table histories with and without injected bugs in transfers and claims.
//!
//! The tests in tests/porcupine read the same histories. `PLUMERIA_WRITE_VECTORS=1` regenerates them.

use lock_protocol::{
    ClientIdentity, Command, FencingToken, LockName, Mode, Open, Outcome, Request, RequestNumber, SessionId,
};
use lock_server::machine::{Machine, Op, Reply};
use plumeria_tests::linearizability::locks::{Action, Answer, Claim, History, Operation, Transfer, View, check};
use rsm::StateMachine;

/// A bug that is injected around the lock table (L40).
#[derive(Clone, Copy)]
enum Bug {
    /// A transfer frees the lock as if it were a release.
    TransferFrees,
    /// A spent ticket takes the lock from its current holder.
    ClaimsTwice,
    /// An old ticket claims a lock that was parked again.
    ClaimIgnoresSecret,
}

/// A lock table and its history. Op numbers serve as timestamps.
#[derive(Default)]
struct Table {
    machine: Machine,
    history: History,
    bug: Option<Bug>,
    /// The digest of the latest transfer.
    parked_with: u128,
}

impl Table {
    fn apply(&mut self, op: Op) -> Reply {
        let op = match (self.bug, op) {
            (Some(Bug::TransferFrees), Op::Transfer { session, floor, request, .. }) => {
                Op::Request { session, floor, request }
            }
            (Some(Bug::ClaimIgnoresSecret), Op::Claim { session, floor, request, quota, .. }) => {
                Op::Claim { session, floor, request, digest: self.parked_with, quota }
            }
            (_, op) => op,
        };
        let number = self.machine.applied_op() + 1;
        let reply = Reply::decode(&self.machine.apply(number, &op.encode())).expect("a reply");
        match (self.bug, reply) {
            (Some(Bug::ClaimsTwice), Reply::Outcome(Outcome::NotHeld)) => {
                Reply::Outcome(Outcome::Granted { token: FencingToken(number), others_waiting: true })
            }
            (_, reply) => reply,
        }
    }

    fn record(&mut self, session: SessionId, action: Action, answer: Answer) {
        let now = self.machine.applied_op();
        self.history.add("a", Operation { session: session.0, action, called: now, returned: Some((now, answer)) });
    }

    /// A new session asks for the lock, with or without a ticket, and uses it for a moment.
    fn take(&mut self, ticket: Option<u64>) -> Option<(SessionId, FencingToken)> {
        let open =
            Open { nonce: self.machine.applied_op().into(), lease_ms: 60_000, identity: ClientIdentity::default() };
        self.apply(Op::Open(open));
        let session = SessionId(self.machine.applied_op());
        let floor = RequestNumber(1);
        let request = Request { number: floor, command: Command::Acquire { name: name(), mode: Mode::Exclusive } };
        let reply = self.apply(match ticket {
            Some(from) => Op::Claim { session, floor, request, digest: from.into(), quota: None },
            None => Op::Request { session, floor, request },
        });
        let token = if let Reply::Outcome(Outcome::Granted { token, .. }) = reply { Some(token.0) } else { None };
        if let Some(from) = ticket {
            self.history.add_claim("a", Claim { from, called: self.machine.applied_op(), token });
        }
        self.record(session, Action::Acquire { mode: Mode::Exclusive }, Answer::Granted { token: token? });
        self.record(session, Action::Release { token: token? }, Answer::Done);
        Some((session, FencingToken(token?)))
    }

    /// Returns the ticket.
    fn transfer(&mut self, (session, token): (SessionId, FencingToken)) -> u64 {
        let floor = RequestNumber(2);
        let digest = token.0.into();
        let request = Request { number: floor, command: Command::Release { name: name(), token, requeue: None } };
        self.apply(Op::Transfer { session, floor, request, digest, within_ms: 1000, quota: None });
        self.parked_with = digest;
        self.history.add_transfer("a", Transfer { from: token.0, until: self.machine.applied_op() + 1000 });
        token.0
    }
}

fn name() -> LockName {
    LockName::new("a").expect("a name")
}

/// Another client asks for a parked lock. The job is redelivered while it is running, and again after it has scheduled
/// a retry.
fn history(bug: Option<Bug>) -> History {
    let mut table = Table { bug, ..Table::default() };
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
fn each_injected_transfer_or_claim_bug_produces_an_invalid_history() {
    for (file, history, fault) in [
        ("transfers", history(None), None),
        ("transfer-frees", history(Some(Bug::TransferFrees)), Some("did not keep other clients out")),
        ("claims-twice", history(Some(Bug::ClaimsTwice)), Some("was claimed twice")),
        ("claim-ignores-secret", history(Some(Bug::ClaimIgnoresSecret)), Some("was claimed twice")),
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
fn a_claim_with_the_old_token_or_after_another_grant_is_rejected() {
    for token in [1, 99] {
        let mut history = history(None);
        history.add_claim("a", Claim { from: 1, called: 0, token: Some(token) });
        assert!(check(&history, View::Users).is_err_and(|violation| violation.to_string().ends_with("the next grant")));
    }
}
