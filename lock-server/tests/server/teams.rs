//! Several teams share a cluster: identities, quotas, removed rules and the bounds on watches.

use std::assert_matches;

use futures::future::join_all;
use futures::{StreamExt, stream};
use lock_protocol::{
    Amounts, Changes, ClientIdentity, Command, FetchChanges, Listing, LockValue, Marked, Mode, Open, Outcome, Period,
    Publish, Published, Query, QueryAnswer, ReadLocks, Refusal, Request, RequestNumber, SetMark, Submission, Usage,
};
use rustix::process::Signal;
use test_cluster::wait::until_async;
use test_size::short_or_long;

use crate::cluster::metrics::{get, wait_for, watched};
use crate::cluster::secured::{Client, TlsCluster};
use crate::cluster::{acquire, call, context, name, run, signal, token};

const SHOP: &str = "spiffe://example.org/Shop";
const RULES: &str = "rule = [
    { client = 'spiffe://example.org/Shop', prefix = 'a/', may = ['acquire', 'list'], quota = { lock-entries = 2, watches = 1, marks = 1 } },
    { client = 'mail', prefix = 'a/', may = ['acquire', 'list'] },
    { client = 'operator', may = ['acquire', 'list'] },
    { client = '*', quota.sessions = 2 },
]";

/// Starts one member. Also returns the port of its metrics.
pub(crate) fn start(rules: &str) -> (TlsCluster, u16) {
    let (mut cluster, ports) = watched(1);
    let path = cluster.dir.path().join("rules.toml");
    std::fs::write(&path, rules).expect("written");
    cluster.extra_arguments[0].extend([format!("--access-rules={}", path.display()), "--metrics-prefixes=*".into()]);
    (TlsCluster::start(cluster), ports[0])
}

fn quota_exceeded_message(quota: &str) -> String {
    format!(
        "the quota {quota} of the client {SHOP} has been reached; run 'lockctl usage' to see what is using it, or \
         raise the quota in the access rules"
    )
}

impl TlsCluster {
    async fn client(&self, name: &str) -> Client {
        self.connect(self.issue(name)).await
    }
}

impl Client {
    async fn expect_open_rejected(&self) -> Refusal {
        let open = Open { nonce: 999, lease_ms: 60_000, identity: ClientIdentity::default() };
        call(self.service.open(context(), open)).await.expect("an answer").expect_err("refused")
    }

    /// Begins a watch, and returns its first fetch.
    async fn watch(&self, prefix: &str) -> Result<FetchChanges, Refusal> {
        let read = ReadLocks { prefix: prefix.into(), after: None, limit: 1, watch: true };
        let page = self.service.read_locks(context(), read).await.expect("an answer")?;
        Ok(FetchChanges { prefix: prefix.into(), position: page.position.expect("a position"), wait_ms: 10_000 })
    }

    async fn usage(&self) -> Usage {
        self.service.usage(context(), None).await.expect("an answer").expect("allowed")
    }

    async fn used(&self, resource: &str) -> u64 {
        self.usage().await.resources.iter().find(|entry| entry.resource == resource).expect("a resource").used
    }
}

#[test]
fn each_quota_limits_only_its_identity_and_appears_in_usage_and_metrics() {
    run(async {
        let (secured, port) = start(RULES);
        let shop = secured.client(SHOP).await;
        let mail = secured.client("mail").await;
        let session = shop.open(1).await;
        let second = shop.open(2).await;
        let third = secured.client(SHOP).await;
        assert_eq!(third.expect_open_rejected().await, Refusal::Invalid(quota_exceeded_message("sessions = 2")));
        assert_eq!(third.used("seats").await, 1, "a refused open takes no seat");
        assert_eq!(shop.open(2).await, second, "a repeated open needs no room");

        let mut marks = Vec::new();
        for (number, lock) in [(1, "a/1"), (2, "a/2")] {
            let token = token(&shop.acquire(session, number, lock).await.expect("an outcome"));
            let name = name(lock);
            let period = Period::new(0, 1).expect("a period");
            let mark = SetMark { session, name, token, number, period, started_ms: 0, only_check: false };
            marks.push((token, shop.service.set_mark(context(), mark).await.expect("an answer")));
        }
        assert_eq!(marks[1].1, Ok(Marked::LimitReached { limit: quota_exceeded_message("marks = 1") }));
        let limit = quota_exceeded_message("lock-entries = 2");
        assert_eq!(shop.acquire(second, 1, "a/3").await, Ok(Outcome::LimitReached { limit: limit.clone() }));
        let value = LockValue::new("v".repeat(1000)).expect("a value");
        let publish = Publish { session, name: name("a/1"), token: marks[0].0, number: 1, value };
        let published = shop.service.publish(context(), publish).await.expect("an answer");
        assert_eq!(published, Ok(Published::LimitReached { limit }));
        token(&mail.acquire(mail.open(3).await, 1, "a/3").await.expect("an outcome"));

        for (client, is_crowded) in [(&shop, true), (&mail, false)] {
            let load = async || {
                client
                    .service
                    .renew_waits(context(), Vec::new())
                    .await
                    .expect("an answer")
                    .expect("renewed")
                    .renewed
                    .load
            };
            until_async("only the full identity is asked to shrink its cache", async || {
                load().await.is_crowded == is_crowded
            })
            .await;
        }

        let fetch = shop.watch("a/w").await.expect("the first");
        let operator = secured.client("operator").await;
        let while_it_waits = async {
            let listing = Listing::Permits { prefix: "a/".into(), after: None, watch: true };
            let refused = shop.service.list(context(), listing).await.expect("an answer");
            assert_eq!(refused, Err(Refusal::Invalid(quota_exceeded_message("watches = 1"))));
            let own = shop.usage().await.identities.entries;
            let all = operator.usage().await.identities.entries;
            assert_eq!((&*all[0].identity, &all[1..]), ("mail", &own[..]));
            assert_eq!(own[0].used, Amounts { sessions: 2, lock_entries: 2, watches: 1, marks: 1 });
            for resource in ["sessions", "lock_entries", "watches", "marks"] {
                for family in ["quota_used_ratio", "quota_refusals_total", "resource_used", "resource_limit"] {
                    wait_for(port, &format!("plumeria_{family}{{resource=\"{resource}\"}}"), |value| value >= 1.0)
                        .await;
                }
            }
        };
        let fetches = async { while shop.service.fetch_changes(context(), fetch.clone()).await.is_ok() {} };
        tokio::select! {
            biased;
            () = fetches => panic!("the connection broke"),
            () = while_it_waits => {}
        }
        let page = get(port, "/metrics").await.1;
        let refused = format!("plumeria_quota_refusal_age_seconds{{identity=\"{SHOP}\"");
        assert_eq!(page.matches(&refused).count(), 4, "{page}");
        until_async("the cancelled watch makes room", async || shop.watch("a/next").await.is_ok()).await;
    });
}

#[test]
fn a_lower_quota_also_limits_a_client_without_permissions() {
    run(async {
        let (secured, _) = start(RULES);
        let other = secured.client("other").await;
        other.open(1).await;
        other.open(2).await;
        assert_matches!(other.expect_open_rejected().await, Refusal::Denied(_));
    });
}

#[test]
fn a_client_that_matches_no_rule_gets_few_sessions_and_cannot_use_another_uris_session() {
    run(async {
        let (secured, _) = start(&RULES.replace("sessions = 2", "sessions = 100"));
        let session = secured.client(SHOP).await.open(1).await;
        let other = secured.client("spiffe://example.org/shop").await;
        for nonce in 100..116 {
            other.open(nonce).await;
        }
        let reason = "no access rule allows the client 'spiffe://example.org/shop' to open a session";
        assert_eq!(other.expect_open_rejected().await, Refusal::Denied(reason.into()));
        assert_matches!(other.keep_alive(session).await, Err(Refusal::Denied(_)));
        assert_matches!(other.service.usage(context(), None).await, Ok(Err(Refusal::Denied(_))));
    });
}

#[test]
fn after_its_rule_is_removed_a_waiter_leaves_the_queue_and_a_holder_can_release() {
    run(async {
        let (secured, _) = start(RULES);
        let mail = secured.client("mail").await;
        let operator = secured.client("operator").await;
        let holder = mail.open(1).await;
        let waiter = mail.open(2).await;
        let held = token(&mail.acquire(holder, 1, "a/1").await.expect("an outcome"));
        assert_eq!(mail.acquire(waiter, 1, "a/1").await, Ok(Outcome::Queued));
        let change = |rules: &str| {
            std::fs::write(secured.cluster.dir.path().join("rules.toml"), rules).expect("written");
            signal(secured.cluster.pid(1), Signal::HUP);
        };
        change(&RULES.replace("mail", "other"));
        until_async("the reload", async || secured.cluster.read_log(1).contains("reloaded the access rules")).await;
        assert_matches!(mail.acquire(waiter, 1, "a/1").await, Ok(Outcome::Denied { .. }));
        assert_eq!(mail.acquire(holder, 1, "a/1").await, Ok(Outcome::Granted { token: held, others_waiting: false }));
        let release = Command::Release { name: name("a/1"), token: held, requeue: Some(Mode::Exclusive) };
        assert_eq!(mail.ask(holder, 2, release).await, Ok(Outcome::Released { requeued: None }));
        change(RULES);
        let inspect = || operator.service.query(context(), Query::Inspect { name: name("a/1") });
        let is_free = async || matches!(inspect().await, Ok(Ok(QueryAnswer::Inspect(lock))) if lock.holders.is_empty());
        until_async("the lock is free", is_free).await;
    });
}

#[test]
fn the_guides_access_rules_allow_its_first_example() {
    let guide = include_str!("../../../docs/operate/security.md");
    let word_after = |text| guide.split(text).nth(1).and_then(|rest| rest.split_whitespace().next()).expect("a word");
    let rules = test_cluster::manual::samples("docs/operate/security.md", "toml").concat();
    run(async {
        let (secured, _) = start(&rules);
        let client = secured.client(word_after("--client")).await;
        token(&client.acquire(client.open(1).await, 1, word_after("lockctl run")).await.expect("an outcome"));
        let limits = include_str!("../../../docs/reference/limits.md");
        for entry in client.usage().await.resources {
            assert!(limits.contains(&format!("| `{}` |", entry.resource)), "limits.md lacks {entry:?}");
        }
    });
}

#[test]
fn pending_fetches_do_not_count_towards_the_call_limit() {
    run(async {
        let (secured, _) = start(RULES);
        let mail = secured.client("mail").await;
        let fetch = mail.watch("a/").await.expect("there is room");
        let fetches = join_all((0..600).map(|_| mail.service.fetch_changes(context(), fetch.clone())));
        let acquire = async { mail.acquire(mail.open(1).await, 1, "a/1").await };
        let (answers, outcome) = tokio::join!(fetches, acquire);
        token(&outcome.expect("an outcome"));
        assert!(answers.iter().all(|answer| matches!(answer, Ok(Ok(Changes::Next { .. })))));
    });
}

#[test]
fn many_short_watches_block_no_other_client_and_end_with_their_connection() {
    run(async {
        let (secured, _) = start(RULES);
        let mail = secured.client("mail").await;
        let watch = async |number| mail.watch(&format!("a/{number}")).await.expect("there is room");
        stream::iter(0..short_or_long(300, 10_000)).map(watch).buffer_unordered(64).count().await;
        let operator = secured.client("operator").await;
        operator.watch("b/").await.expect("a new prefix");
        let fetch = operator.watch("a/7").await.expect("a common prefix");
        drop(mail);
        until_async("the watches end", async || operator.used("watched_prefixes").await == 2).await;
        token(&operator.acquire(operator.open(1).await, 1, "a/7").await.expect("an outcome"));
        let changes = operator.service.fetch_changes(context(), fetch).await.expect("an answer");
        assert_matches!(&changes, Ok(Changes::Next { events, .. }) if events.len() == 1);

        let refusal = Refusal::Invalid("a prefix must be at most 255 bytes long, not 3000000".into());
        assert_eq!(operator.watch(&"x".repeat(3_000_000)).await, Err(refusal));
        operator.watch(&"x".repeat(255)).await.expect("the longest prefix");
    });
}

#[test]
fn a_quiet_client_is_served_while_another_sends_full_batches_on_several_connections() {
    run(async {
        let (secured, _) = start(RULES);
        let quiet = secured.client("operator").await;
        let first = secured.client("mail").await;
        let own = quiet.open(1).await;
        let session = first.open(2).await;
        let greedy = [first, secured.client("mail").await];
        let request = |number| Request { number: RequestNumber(number), command: acquire(&format!("a/{number}")) };
        let batch = Submission { session, floor: RequestNumber(1), requests: (1..=256).map(request).collect() };
        let send = |number: usize| greedy[number % 2].service.submit(context(), batch.clone());
        let work = async {
            until_async("the flood", async || quiet.used("lock_entries").await >= 256).await;
            for number in 1..=5 {
                token(&quiet.acquire(own, number, &format!("b/{number}")).await.expect("no refusal"));
            }
            quiet.keep_alive(own).await.expect("renewed");
        };
        tokio::select! {
            _ = stream::iter(0..).map(send).buffer_unordered(short_or_long(16, 512)).count() => {}
            () = work => {}
        }
    });
}

#[test]
fn an_invalid_rules_file_shows_in_the_metrics_until_it_is_fixed() {
    run(async {
        let (secured, port) = start(RULES);
        secured.client(SHOP).await.open(1).await;
        for (key, rejected) in [("locks", 1.0), ("lock_entries", 0.0)] {
            std::fs::write(secured.cluster.dir.path().join("rules.toml"), RULES.replace("lock-entries", key))
                .expect("written");
            wait_for(port, "plumeria_access_rules_rejected", |value| value == rejected).await;
        }
    });
}
