//! Reservations on a member with a rules file or the built-in rules.

use std::assert_matches;

use lock_protocol::reservation::{ReservationAnswer, ReservationCall, Take, TakeOver, Term};
use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, Refusal};

use crate::cluster::metrics::wait_for;
use crate::cluster::secured::{Client, TlsCluster};
use crate::cluster::{Cluster, name, run};
use crate::teams::start;

const RULES: &str = "rule = [
    { client = 'shop', prefix = 'a/', may = ['acquire', 'reserve'], quota.lock-entries = 12 },
    { client = 'gone', may = ['acquire', 'reserve'], quota.sessions = 0 },
    { client = 'mail', may = ['acquire'] },
    { client = 'boss', may = ['acquire', 'reserve', 'force-release'] },
]";

#[test]
fn a_reservation_needs_permission_and_quota_and_belongs_to_its_identity() {
    run(async {
        let (secured, port) = start(RULES);
        let session = secured.connect(secured.issue("shop")).await.open(1).await;
        let ask = async |client: &str, call| {
            let client = secured.connect(secured.issue(client)).await;
            match secured.auxiliary(&client, AuxiliaryCall::Reservation(call)).await? {
                AuxiliaryAnswer::Reservation(answer) => Ok(answer),
                other => panic!("{other:?}"),
            }
        };
        let term = Term::Forever;
        let take = |lock, take_over| {
            ReservationCall::Take(Box::new(Take { take_over, ..Take::new(vec![name(lock)], "ann", term) }))
        };
        let Ok(ReservationAnswer::Reserved(first)) = ask("shop", take("a/1", TakeOver::Never)).await else {
            panic!("not reserved")
        };
        let id = first.reservation.id;
        wait_for(port, "plumeria_reservations", |count| count == 1.0).await;
        assert_matches!(ask("shop", take("a/2", TakeOver::Never)).await, Ok(ReservationAnswer::LimitReached(_)));
        assert_matches!(ask("gone", take("b", TakeOver::Never)).await, Ok(ReservationAnswer::LimitReached(_)));
        for (client, call) in [
            ("shop", take("b", TakeOver::Never)),
            ("shop", take("a/1", TakeOver::Now)),
            ("mail", take("b", TakeOver::Never)),
            ("mail", ReservationCall::Free { id }),
            ("boss", ReservationCall::Extend { id, term }),
        ] {
            assert_matches!(ask(client, call.clone()).await, Err(Refusal::Denied(_)), "{client}: {call:?}");
        }
        assert!(ask("mail", ReservationCall::Borrow { session, holder: "ann".into() }).await.is_err());
        assert_matches!(ask("shop", ReservationCall::Extend { id, term }).await, Ok(ReservationAnswer::Reserved(_)));
        assert_matches!(ask("boss", take("a/1", TakeOver::Now)).await, Ok(ReservationAnswer::Reserved(_)));
        assert_eq!(ask("shop", ReservationCall::Extend { id, term }).await, Ok(ReservationAnswer::Gone));
    });
}

#[test]
fn built_in_rules_never_let_a_take_over_replace_another_identitys_new_reservation() {
    run(async {
        let secured = TlsCluster::start(Cluster::stopped(1));
        let ask = async |client: &Client, call| match secured.auxiliary(client, AuxiliaryCall::Reservation(call)).await
        {
            Ok(AuxiliaryAnswer::Reservation(ReservationAnswer::Reserved(reserved))) => Some(*reserved),
            Ok(_) | Err(Refusal::Denied(_)) => None,
            Err(refusal) => panic!("{refusal}"),
        };
        let take = |holder, take_over| {
            ReservationCall::Take(Box::new(Take { take_over, ..Take::new(vec![name("a")], holder, Term::Forever) }))
        };
        let shop = secured.connect(secured.issue("shop")).await;
        let mail = secured.connect(secured.issue("mail")).await;

        // In each round, `shop`'s reservation is released and `mail` reserves the lock, while `shop` takes it over.
        for _ in 0..50 {
            let first = ask(&shop, take("ann", TakeOver::Never)).await.expect("the lock is free");
            let (of_shop, _, of_mail) = tokio::join!(
                ask(&shop, take("bob", TakeOver::Now)),
                ask(&shop, ReservationCall::Free { id: first.reservation.id }),
                ask(&mail, take("eve", TakeOver::Never)),
            );
            assert!(of_mail.is_none() || of_shop.is_none(), "{of_shop:?}");
            for (client, reserved) in [(&mail, of_mail), (&shop, of_shop)] {
                if let Some(reserved) = reserved {
                    ask(client, ReservationCall::Free { id: reserved.reservation.id }).await;
                }
            }
        }
    });
}
