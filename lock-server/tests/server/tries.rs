//! The primary's answer to whether a lock is in use (L45).

use std::assert_matches;
use std::time::Duration;

use lock_protocol::reservation::{ReservationCall, Take, Term};
use lock_protocol::{
    AuxiliaryCall, Command, LockServiceClient, LockSet, Mode, Question, Refusal, SessionId, SessionProof,
};

use crate::cluster::secured::TlsCluster;
use crate::cluster::{Client, Cluster, call, context, name, run, token};
use crate::teams::start;

const LEASE: Duration = Duration::from_secs(600);

async fn is_in_use(service: &LockServiceClient, session: SessionId, lock: &str, mode: Mode) -> bool {
    let locks = LockSet::new([(name(lock), mode)]).expect("one lock");
    call(service.is_in_use(context(), session, locks)).await.expect("an answer").expect("it serves")
}

/// Attaches the holder, and answers each question with `says_yes` from then on.
async fn answer_with(holder: &Client, says_yes: fn(&Question) -> bool) {
    let service = holder.service.clone();
    let proof = SessionProof { session: holder.session, nonce: holder.nonce };
    call(service.attach(context(), vec![proof])).await.expect("an answer").expect("attached");
    tokio::spawn(async move {
        let mut in_use = Vec::new();
        while let Ok(Ok(mail)) = service.fetch_mail(context(), in_use).await {
            in_use = mail.questions.into_iter().filter(says_yes).map(|question| question.number).collect();
        }
    });
}

#[test]
fn l45_a_lock_is_in_use_only_if_a_conflicting_holder_says_so() {
    run(async {
        let cluster = Cluster::start(1).await;
        let mut holder = Client::open(&cluster, LEASE).await;
        let other = Client::open(&cluster, LEASE).await;
        answer_with(&holder, |question| question.name.as_str() != "cached").await;
        token(&holder.acquire("used").await);
        token(&holder.acquire("cached").await);
        token(&holder.ask(Command::Acquire { name: name("read"), mode: Mode::Shared }).await);

        for (session, lock, mode, expected) in [
            (other.session, "used", Mode::Shared, true),
            (other.session, "cached", Mode::Exclusive, false),
            (other.session, "free", Mode::Exclusive, false),
            (other.session, "read", Mode::Shared, false),
            (other.session, "read", Mode::Exclusive, true),
            (holder.session, "used", Mode::Exclusive, false),
        ] {
            assert_eq!(is_in_use(&other.service, session, lock, mode).await, expected, "{lock}, {mode:?}");
        }
        assert!(holder.keep_alive().await.expect("renewed").notices.is_empty(), "a question revokes nothing");
    });
}

#[test]
fn a_holder_that_fetches_only_notices_is_not_asked() {
    run(async {
        let cluster = Cluster::start(1).await;
        let mut holder = Client::open_attached(&cluster, LEASE).await;
        let mut other = Client::open(&cluster, LEASE).await;
        let grant = token(&holder.acquire("a").await);
        assert!(!is_in_use(&other.service, other.session, "a", Mode::Exclusive).await);
        other.acquire("a").await;
        holder.wait_for_revoke("a", grant).await;
    });
}

async fn reserve(secured: &TlsCluster, lock: &str) {
    let client = secured.connect(secured.issue("shop")).await;
    let take = ReservationCall::Take(Box::new(Take::new(vec![name(lock)], "ann", Term::Forever)));
    secured.auxiliary(&client, AuxiliaryCall::Reservation(take)).await.expect("reserved");
}

#[test]
fn l45_a_reserved_lock_is_in_use_except_for_a_borrower_or_a_client_without_permission() {
    run(async {
        let (secured, _) = start(
            "rule = [
                { client = 'shop', may = ['acquire', 'reserve'] },
                { client = 'mail', prefix = 'mail/', may = ['acquire'] },
            ]",
        );
        reserve(&secured, "a").await;
        let shop = secured.connect(secured.issue("shop")).await;
        let session = shop.open(1).await;
        assert!(is_in_use(&shop.service, session, "a", Mode::Shared).await);

        let borrow = ReservationCall::Borrow { session, holder: "ann".into() };
        secured.auxiliary(&shop, AuxiliaryCall::Reservation(borrow)).await.expect("borrowed");
        assert!(!is_in_use(&shop.service, session, "a", Mode::Shared).await);

        let mail = secured.connect(secured.issue("mail")).await;
        assert!(!is_in_use(&mail.service, mail.open(2).await, "a", Mode::Shared).await);

        let own = LockSet::new([(name("mail/a"), Mode::Shared)]).expect("one lock");
        let answer = call(mail.service.is_in_use(context(), session, own)).await.expect("an answer");
        assert_matches!(answer, Err(Refusal::Denied(_)), "it has asked for another client's session: {answer:?}");
    });
}
