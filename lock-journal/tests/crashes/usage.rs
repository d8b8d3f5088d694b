//! Tests without crashes: requests, cleanup, names and limits.

use std::assert_matches;
use std::sync::Arc;

use lock_client::{ForceRelease, LockClient, SessionId};
use lock_journal::object_store::ObjectStoreExt;
use lock_journal::{Bytes, Error, Journal, TRANSACTION_MAX_BYTES};
use rustix::process::Signal;
use test_cluster::signal;

use crate::break_points::{BreakPoints, Conditions};
use crate::client::{Client, begin, read};
use crate::setup::{LONG_LEASE, SHORT_LEASE, Setup};

async fn commit(journal: &Journal, changes: &str) {
    begin(journal, changes).await.expect("locked").commit().await.expect("committed");
}

fn open_with_break_points(setup: &Setup) -> (Journal, BreakPoints) {
    let store = BreakPoints::new(Arc::clone(&setup.store));
    (setup.run(Journal::open(setup.locks(), Arc::new(store.clone()), &setup.name)).expect("it opens"), store)
}

pub(crate) fn a_cached_read_makes_no_request_and_a_cached_transaction_makes_one(setup: Setup) {
    let (journal, store) = open_with_break_points(&setup);
    setup.run(async {
        let other = setup.open().await;
        commit(&other, "theirs=1").await;
        commit(&journal, "a=1 b=1 shared=1").await;
        assert_eq!(read(&other, "shared").await.expect("read"), "shared=1");
        assert_eq!(read(&journal, "theirs absent").await.expect("read"), "theirs=1 absent=");

        store.take_requests();
        signal(setup.servers.pid(1), Signal::STOP);
        let values = read(&journal, "a shared theirs absent").await.expect("read");
        assert_eq!((values.as_str(), store.take_requests()), ("a=1 shared=1 theirs=1 absent=", vec![]));
        commit(&journal, "a=2 b=").await;
        let requests = store.take_requests();
        assert_matches!(requests.as_slice(), [put] if put.starts_with("put") && put.contains("/logs/"),
            "{requests:?}");
        signal(setup.servers.pid(1), Signal::CONT);

        commit(&other, "theirs=2 absent=2 shared=").await;
        assert_eq!(read(&journal, "theirs absent shared").await.expect("read"), "theirs=2 absent=2 shared=");
    });
}

pub(crate) fn logs_and_old_versions_are_deleted(setup: Setup) {
    let journal = setup.run(setup.open());
    for round in 1..=150 {
        setup.run(commit(&journal, &format!("a={round} b={round}")));
    }
    setup.wait_until("the log is trimmed", || setup.list("logs").len() < 128);
    setup.run(journal.flush()).expect("flushed");
    assert_eq!((setup.list("logs").len(), setup.list("objects").len()), (1, 2));

    setup.run(commit(&journal, "a=last b="));
    setup.run(journal.close()).expect("closed");
    let files = ["format", "objects/a/00000000000000000151", "objects/b/00000000000000000151"];
    assert_eq!(setup.list(""), files.map(|file| format!("{}/{file}", setup.name)));
    assert_matches!(setup.run(journal.read("a")), Err(Error::Ended));
    assert_eq!(setup.run(async { read(&setup.open().await, "a b").await }).expect("read"), "a=last b=");
}

pub(crate) fn a_full_log_refuses_commits_until_the_objects_can_be_written(setup: Setup) {
    let (journal, store) = open_with_break_points(&setup);
    for _ in 0..100 {
        store.arm("fail before put objects/");
    }
    let put = async |byte| {
        let mut transaction = journal.transaction(["a"]).await?;
        transaction.put("a", vec![byte; 13 << 20])?;
        transaction.commit().await
    };
    setup.run(async {
        for byte in 1..=5 {
            put(byte).await.expect("the log has less than 64 MiB");
        }
        assert_matches!(put(6).await, Err(Error::Storage(_)));
        assert_eq!(journal.read("a").await.expect("read").expect("a value")[0], 5);
        store.disarm();
        put(7).await.expect("committed");
    });
    assert!(setup.list("logs").len() <= 2);
}

pub(crate) fn a_transaction_sees_its_changes_and_a_dropped_one_makes_none(setup: Setup) {
    setup.run(async {
        let journal = setup.open().await;
        commit(&journal, "a=1 b=1").await;
        let mut transaction = begin(&journal, "a=2 b= a=3").await.expect("locked");
        assert_eq!(transaction.get("a").expect("locked"), Some("3".into()));
        assert_eq!(transaction.get("b").expect("locked"), None);
        assert_matches!(transaction.get("c"), Err(Error::NotLocked(name)) if name == "c");
        assert_matches!(transaction.put("c", "1"), Err(Error::NotLocked(_)));
        drop(transaction);
        assert_eq!(read(&journal, "b a b").await.expect("read"), "b=1 a=1 b=1");

        // Tasks on two clients list the objects in both orders.
        let other = setup.open().await;
        let increment = |journal: Journal, names: [&'static str; 2]| async move {
            for _ in 0..5 {
                let mut transaction = journal.transaction(names).await.expect("locked");
                for name in names {
                    let old = transaction.get(name).expect("locked").expect("a value");
                    transaction.put(name, vec![old[0] + 1]).expect("locked");
                }
                transaction.commit().await.expect("committed");
            }
        };
        let tasks = [(&journal, ["a", "b"]), (&journal, ["b", "a"]), (&other, ["a", "b"]), (&other, ["b", "a"])];
        for task in tasks.map(|(journal, names)| tokio::spawn(increment(journal.clone(), names))) {
            task.await.expect("no panic");
        }
        assert_eq!(other.read_all(["a", "b"]).await.expect("read"), vec![Some(vec![b'1' + 20].into()); 2]);
    });
}

pub(crate) fn any_name_works_and_limits_are_reported(setup: Setup) {
    setup.run(async {
        let journal = setup.open().await;
        let longest = "/".repeat(85);
        let names = ["a", "A", "a/b", "a=2fb", "..", "/", "x#1", "100%", "größe ü", &longest];
        let mut transaction = journal.transaction(names.into_iter().chain(["empty"])).await.expect("locked");
        for name in names {
            transaction.put(name, name.to_owned()).expect("locked");
        }
        transaction.put("empty", "").expect("locked");
        transaction.commit().await.expect("committed");
        let other = setup.open().await;
        assert_eq!(other.read_all(names).await.expect("read"), names.map(|name| Some(name.to_owned().into())));
        assert_eq!(other.read("empty").await.expect("read"), Some(Bytes::new()));

        assert_matches!(journal.read("").await, Err(Error::Name { bytes: 0, .. }));
        assert_matches!(journal.read(longest + "a").await, Err(Error::Name { bytes: 256, .. }));
        assert_matches!(journal.read("a".repeat(250)).await, Err(Error::Lock(_)));
        assert_matches!(journal.read("a\nb").await, Err(Error::Lock(_)));
        let mut transaction = journal.transaction(["a"]).await.expect("locked");
        transaction.put("a", vec![0; TRANSACTION_MAX_BYTES]).expect("locked");
        assert_matches!(transaction.commit().await, Err(Error::TooLarge(_)));
        commit(&journal, "a=1").await;
    });
}

pub(crate) fn a_dropped_journal_closes_itself(setup: Setup) {
    setup.run(async { commit(&setup.open().await, "a=1").await });
    setup.wait_until("the log is deleted", || setup.list("open").is_empty());
    assert_eq!((setup.list("logs").len(), setup.list("objects").len()), (0, 1));
}

pub(crate) fn a_store_without_create_if_absent_is_rejected(setup: Setup) {
    setup.run(async {
        for conditions in [Conditions::Ignored, Conditions::CheckedFirst] {
            let mut store = BreakPoints::new(Arc::clone(&setup.store));
            store.conditions = conditions;
            let opened = Journal::open(setup.locks(), Arc::new(store), &setup.name).await;
            assert_matches!(opened, Err(Error::Unsupported(_)), "{conditions:?}: {opened:?}");
        }

        setup
            .store
            .put(&format!("{}/format", setup.name).into(), "lock-journal 2 0badcafe".into())
            .await
            .expect("written");
        let opened = Journal::open(setup.locks(), Arc::clone(&setup.store), &setup.name).await;
        assert_matches!(opened, Err(Error::Damaged(_)));
    });
}

/// Returns a request to force the release of an object's lock, and the session of the lock's first holder.
async fn force_release_request(operator: &LockClient, setup: &Setup, object: &str) -> (ForceRelease, SessionId) {
    let mut locks = operator.locks(&setup.name).await.expect("an answer").into_iter();
    let lock = locks.find(|lock| lock.name.as_str().ends_with(&format!("/objects/{object}"))).expect("it is held");
    (ForceRelease { token: lock.holders[0].token, name: lock.name, now: false }, lock.holders[0].session)
}

pub(crate) fn a_forced_release_cannot_skip_the_holders_log(setup: Setup) {
    setup.run(async {
        let holder = setup.open().await;
        let other = setup.open().await;
        commit(&holder, "a=1 b=1").await;
        let operator = setup.locks().connect().await.expect("a session");
        let (force, session) = force_release_request(&operator, &setup, "a").await;
        let mut answers = Vec::new();
        for now in [false, true] {
            answers.push(operator.force_release(ForceRelease { now, ..force.clone() }).await);
        }
        assert_eq!(read(&other, "a b").await.expect("read"), "a=1 b=1");
        for answer in answers {
            let error = answer.expect_err("rejected").to_string();
            assert!(error.contains(&format!("'lockctl end-session {session}'")), "{error}");
        }

        // A shared lock never protects unwritten changes.
        assert_eq!(read(&other, "c").await.expect("read"), "c=");
        let (force, _) = force_release_request(&operator, &setup, "c").await;
        assert_eq!(operator.force_release(force).await.expect("an answer").len(), 1);
        commit(&holder, "c=1").await;
        assert_eq!(read(&other, "c").await.expect("read"), "c=1", "the old holder does not use its cache");
    });
}

pub(crate) fn a_session_that_an_operator_ends_loses_no_commit(setup: Setup) {
    let survivor = Client::open(&setup, LONG_LEASE);
    for (object, now) in [("a", false), ("b", true)] {
        let holder = Client::open(&setup, SHORT_LEASE);
        holder.run(&format!("commit {object}=1"));
        // The open transaction keeps the lock, like a hung process.
        holder.run(&format!("begin {object}=2"));
        setup.run(async {
            let client = setup.locks().connect().await.expect("a session");
            let (_, session) = force_release_request(&client, &setup, object).await;
            client.operator().end_session(session, now).await.expect("an answer");
        });
        assert_eq!(survivor.run_command(&format!("read {object}")), format!("{object}=1"));
        assert_ne!(holder.run_command("end"), "ok");
    }
}
