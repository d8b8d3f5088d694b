//! Transfers and claims on a member with access rules.

use std::assert_matches;

use lock_protocol::{
    AuxiliaryAnswer, AuxiliaryCall, Command, Outcome, Query, QueryAnswer, Refusal, Request, RequestNumber, SessionId,
    Submission, Ticket, TicketSecret, TicketUse,
};

use crate::cluster::metrics::wait_for;
use crate::cluster::secured::{Client, TlsCluster};
use crate::cluster::{acquire, context, damage, name, run, token};
use crate::teams::start;

const RULES: &str = "rule = [
    { client = 'shop', prefix = 'a/', may = ['acquire', 'list'], quota.lock-entries = 12 },
    { client = 'mail', prefix = 'b/', may = ['acquire', 'list'] },
]";
const SECRET: TicketSecret = TicketSecret(*b"sixteen letters!");
const CLAIM: TicketUse = TicketUse::Claim { secret: SECRET };
const PARKED: Outcome = Outcome::Released { requeued: None };

struct User {
    client: Client,
    session: SessionId,
    number: u64,
}

impl User {
    async fn open(secured: &TlsCluster, name: &str, nonce: u128) -> User {
        let client = secured.connect(secured.issue(name)).await;
        User { session: client.open(nonce).await, client, number: 0 }
    }

    async fn send_command(
        &mut self,
        secured: &TlsCluster,
        command: Command,
        ticket: TicketUse,
    ) -> Result<Outcome, Refusal> {
        self.number += 1;
        let number = RequestNumber(self.number);
        let submission =
            Submission { session: self.session, floor: number, requests: vec![Request { number, command }] };
        match secured.auxiliary(&self.client, AuxiliaryCall::Submit(submission, vec![(number, ticket)])).await? {
            AuxiliaryAnswer::Outcomes(mut outcomes) => Ok(outcomes.remove(0)),
            other => panic!("no outcomes: {other:?}"),
        }
    }

    async fn park(&mut self, secured: &TlsCluster, lock: &str, within_ms: u64) -> Result<Outcome, Refusal> {
        self.number += 1;
        let token = token(&self.client.acquire(self.session, self.number, lock).await?);
        let release = Command::Release { name: name(lock), token, requeue: None };
        self.send_command(secured, release, TicketUse::Transfer { secret: SECRET, within_ms }).await
    }
}

#[test]
fn a_parked_lock_survives_a_restart_without_its_secret_on_disk_and_the_rules_apply_to_it() {
    run(async {
        let (mut secured, port) = start(RULES);
        let mut sender = User::open(&secured, "shop", 1).await;
        assert_eq!(sender.park(&secured, "a/1", 600_000).await, Ok(PARKED));
        assert_matches!(sender.park(&secured, "a/2", 600_000).await, Ok(Outcome::LimitReached { .. }));
        secured.cluster.kill(1);
        assert_eq!(damage(&secured.cluster.data_dir(1), &SECRET.0), 0);
        secured.cluster.spawn(1);

        let mut worker = User::open(&secured, "shop", 2).await;
        let mut mail = User::open(&secured, "mail", 3).await;
        wait_for(port, "plumeria_parked_locks", |count| count == 1.0).await;
        let list = |prefix: &str, after| AuxiliaryCall::Parked { prefix: prefix.into(), after };
        let Ok(AuxiliaryAnswer::Parked(page)) = secured.auxiliary(&worker.client, list("a/", None)).await else {
            panic!("no page")
        };
        let inspected = worker.client.service.query(context(), Query::Inspect { name: name("a/1") }).await;
        let Ok(Ok(QueryAnswer::Inspect(lock))) = inspected else { panic!("{inspected:?}") };
        assert_eq!((&*lock.holders[0].client, lock.holders[0].token), ("parked for 10m by ", page.entries[0].token));
        for call in [list("a/0", None), list("a/", Some(name("a/1")))] {
            let answer = secured.auxiliary(&worker.client, call).await;
            assert_matches!(answer, Ok(AuxiliaryAnswer::Parked(page)) if page.entries.is_empty());
        }
        assert_matches!(secured.auxiliary(&mail.client, list("a/", None)).await, Err(Refusal::Denied(_)));
        assert_matches!(mail.send_command(&secured, acquire("a/1"), CLAIM).await, Ok(Outcome::Denied { .. }));
        let token = token(&worker.send_command(&secured, acquire("a/1"), CLAIM).await.expect("an outcome"));
        let release = Command::Release { name: name("a/1"), token, requeue: None };
        assert_matches!(worker.send_command(&secured, release, CLAIM).await, Err(Refusal::Invalid(_)));
    });
}

#[test]
fn an_unclaimed_ticket_expires_in_a_cluster_without_sessions_and_is_counted() {
    run(async {
        let (secured, port) = start(RULES);
        let mut sender = User::open(&secured, "shop", 1).await;
        assert_eq!(sender.park(&secured, "a/1", 500).await, Ok(PARKED));
        sender.client.service.close(context(), sender.session).await.expect("an answer").expect("closed");
        wait_for(port, "plumeria_tickets_unclaimed_total", |count| count == 1.0).await;
        for metric in ["plumeria_parked_locks", "plumeria_locks", "plumeria_sessions_expired_total"] {
            wait_for(port, metric, |count| count == 0.0).await;
        }
    });
}

#[test]
fn a_transfer_and_a_claim_each_take_one_op() {
    run(async {
        let (secured, _) = start(RULES);
        let mut user = User::open(&secured, "shop", 1).await;
        let mut held = token(&user.client.acquire(user.session, 1, "a/1").await.expect("an outcome"));
        user.number = 1;
        // Tokens count ops. A tick can add one op to a round, but an extra op from the calls would show up in every
        // round.
        let mut ops = Vec::new();
        while ops.last() != Some(&2) {
            assert!(ops.len() < 100, "{ops:?}");
            let release = Command::Release { name: name("a/1"), token: held, requeue: None };
            let transfer = TicketUse::Transfer { secret: SECRET, within_ms: 600_000 };
            assert_eq!(user.send_command(&secured, release, transfer).await, Ok(PARKED));
            let claimed = token(&user.send_command(&secured, acquire("a/1"), CLAIM).await.expect("an outcome"));
            ops.push(claimed.0 - std::mem::replace(&mut held, claimed).0);
        }
    });
}

#[test]
fn acquiring_a_ticket_is_denied_and_the_ticket_stays_valid_and_out_of_the_log() {
    run(async {
        let (mut secured, _) = start("rule = [{ client = 'shop', may = ['acquire'] }]");
        let mut user = User::open(&secured, "shop", 1).await;
        assert_eq!(user.park(&secured, "a/1", 600_000).await, Ok(PARKED));
        let ticket = Ticket::new(1, name("a/1"), SECRET).to_string();
        let reason = "this is a transfer ticket, not a lock name; claim it with 'lockctl run --claim FILE NAME' or \
                      your library's claim call";
        let denied = Outcome::Denied { reason: reason.into() };
        assert_eq!(user.client.acquire(user.session, 3, &ticket).await, Ok(denied));
        assert_matches!(user.client.acquire(user.session, 4, "plt1_other").await, Ok(Outcome::Granted { .. }));
        user.number = 4;
        assert_matches!(user.send_command(&secured, acquire("a/1"), CLAIM).await, Ok(Outcome::Granted { .. }));
        secured.cluster.kill(1);
        assert_eq!(damage(&secured.cluster.data_dir(1), ticket.as_bytes()), 0);
        assert!(damage(&secured.cluster.data_dir(1), b"plt1_other") > 0, "the search finds other names");
    });
}
