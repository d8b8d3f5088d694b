use lock_protocol::{FencingToken, LockName, Mode, RequestNumber};

use super::*;
use crate::error_spec::assert_listed;

const RULES: &str = r#"
    [[rule]]
    client = "indexer-7"
    prefix = "index/"
    may = ["acquire", "list"]
    [[rule]]
    client = "*"
    prefix = "public/"
    may = ["list"]
    [[rule]]
    client = "operator"
    may = ["list", "force-release", "members", "promote", "backup"]
"#;

fn access(text: &str) -> (tempfile::TempDir, Result<Access, String>) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("access.toml");
    std::fs::write(&path, text).expect("written");
    let access = Access::read(&path);
    (dir, access)
}

/// A client with these space-separated names.
fn caller(names: &str, access: &Access) -> Caller {
    let names: Vec<_> = names.split_whitespace().map(str::to_owned).collect();
    Caller::new(Some(CertificateNames::new(&names)), Some(access.clone()), "prod")
}

/// The same, on a member of the cluster `prod` that has no rules file.
fn caller_without_file(names: &str) -> Caller {
    let names: Vec<_> = names.split_whitespace().map(str::to_owned).collect();
    Caller::new(Some(CertificateNames::new(&names)), None, "prod")
}

#[test]
fn each_action_is_allowed_by_a_rule_and_refused_without_one() {
    let (_dir, access) = access(RULES);
    let access = access.expect("right");
    for (name, action, target, allowed) in [
        ("indexer-7", Action::Acquire, "index/a", true),
        ("Indexer-7", Action::Acquire, "index/a", true),
        ("indexer-7", Action::Acquire, "index", false),
        ("indexer-7", Action::Acquire, "billing/a", false),
        ("indexer-8", Action::Acquire, "index/a", false),
        ("operator", Action::Acquire, "index/a", false),
        ("indexer-7", Action::List, "index/", true),
        ("indexer-7", Action::List, "ind", false),
        ("indexer-8", Action::List, "public/a", true),
        ("indexer-8", Action::List, "", false),
        ("operator", Action::List, "", true),
        ("operator", Action::ForceRelease, "index/a", true),
        ("indexer-7", Action::ForceRelease, "index/a", false),
        ("operator", Action::Members, "", true),
        ("indexer-7", Action::Members, "", false),
        ("operator", Action::Promote, "", true),
        ("indexer-7", Action::Promote, "", false),
        ("operator", Action::Backup, "", true),
        ("indexer-7", Action::Backup, "", false),
    ] {
        let answer = caller(name, &access).authorize(action, target);
        assert_eq!(answer.is_ok(), allowed, "{name} {action:?} '{target}': {answer:?}");
    }
    let unnamed = caller("", &access);
    unnamed.authorize(Action::List, "public/").expect("every client may");
    let line = unnamed.authorize(Action::List, "").expect_err("refused").to_string();
    assert!(line.contains("without a DNS name or URI in its certificate"), "{line}");
}

#[test]
fn the_refusals_have_the_specified_texts() {
    let (_dir, access) = access("[[rule]]\nclient = \"operator\"\nmay = [\"list\"]");
    let shop = caller("shop", &access.expect("right"));
    assert_listed("no-rule", shop.check_any_permission("open a session"));
    assert_listed("no-rule", shop.authorize(Action::List, "the quota has reached its limit"));
    assert_listed("other", shop.authorize(Action::List, &"a".repeat(256)));
}

#[test]
fn the_built_in_rules_let_only_the_operator_and_the_members_of_this_cluster_manage_it() {
    for (names, is_privileged) in [
        ("operator", true),
        ("laptop Operator", true),
        ("member-2.prod member.prod", true),
        ("nightly", false),
        ("", false),
        ("operator.example.org", false),
        ("spiffe://example.org/operator", false),
        ("members", false),
        ("*.prod", false),
        ("member-2.test member.test", false),
    ] {
        let caller = caller_without_file(names);
        for action in [Action::Acquire, Action::List, Action::Reserve] {
            caller.authorize(action, "").expect("every client may");
        }
        for action in [Action::ForceRelease, Action::Members, Action::Promote, Action::Backup] {
            assert_eq!(caller.authorize(action, "").is_ok(), is_privileged, "{names}: {action:?}");
        }
    }
}

#[test]
fn the_built_in_rules_change_neither_an_identity_nor_the_fingerprint() {
    assert_eq!(caller_without_file("laptop operator").identity(), "laptop");
    assert_eq!(caller_without_file("member-2.prod member.prod").identity(), "member-2.prod");
    assert_eq!(Access::fingerprint(None), "none");
}

#[test]
fn a_rules_file_replaces_the_built_in_rules() {
    let (_dir, access) = access("[[rule]]\nclient = 'shop'\nmay = ['backup']");
    let access = access.expect("right");
    caller("shop", &access).authorize(Action::Backup, "").expect("its rule allows it");
    for name in ["operator", "member.prod"] {
        caller(name, &access).authorize(Action::Backup, "").expect_err("it has no rule");
    }
}

#[test]
fn without_tls_everything_is_allowed() {
    let client = Caller::new(None, None, "prod");
    client.authorize(Action::Members, "").expect("allowed");
    client.authorize(Action::Acquire, "a").expect("allowed");
}

#[test]
fn only_the_requests_that_acquire_a_lock_are_refused() {
    let (_dir, access) = access(RULES);
    let caller = caller("indexer-7", &access.expect("right"));
    let name = || LockName::new("billing/a").expect("a name");
    let token = FencingToken(1);
    let mode = Mode::Exclusive;
    let commands = [
        Command::Acquire { name: name(), mode },
        Command::Acquire { name: LockName::new("index/a").expect("a name"), mode },
        Command::Release { name: name(), token, requeue: Some(mode) },
        Command::Release { name: name(), token, requeue: None },
        Command::Cancel { name: name(), acquire: RequestNumber(1) },
        Command::Downgrade { name: name(), token },
        Command::Upgrade { name: name(), token },
    ];
    let mut requests: Vec<_> =
        commands.into_iter().map(|command| Request { number: RequestNumber(1), command }).collect();
    let denied = caller.restrict(&mut requests);
    assert_eq!(requests[2], requests[3], "the release has lost its requeue");
    assert_eq!(
        denied.iter().map(Option::is_some).collect::<Vec<_>>(),
        [true, false, false, false, false, false, false]
    );
    let reason = "no access rule allows the client 'indexer-7' to acquire 'billing/a'";
    assert_eq!(denied[0], Some(Outcome::Denied { reason: reason.into() }));
}

#[test]
fn an_invalid_file_is_rejected_with_the_errors_location_and_cause() {
    for (text, expected) in [
        ("[[rule]]\nclient = \"a\"\nmay = [\"fly\"]", "access.toml:3: unknown value `fly`, expected one of `acquire`"),
        ("[[rule]]\nclient = \"a\"\n", "'may' is empty or missing"),
        ("[[rule]]\nclient = 'a'\nquota = {}", "rule 1: 'quota' is empty"),
        ("[[rule]]\nclient = 'a'\nquota = 5", "a table such as"),
        ("[[rule]]\nclient = 'a'\nquota.locks = 1", "access.toml:3: unknown setting `locks`"),
        ("[[rule]]\nclient = 'a'\nquota.marks = -1", "access.toml:3: "),
        ("rule = [{ client = 'a', quota.marks = 1 }, { client = 'A', quota.marks = 2 }]", "rule 2: an earlier rule"),
        ("[[rules]]\n", "unknown setting `rules`"),
        ("[[rule]]\nclient = \"a\"\nmay = []", "rule 1: 'may' is empty"),
        (
            "[[rule]]\nclient = \"a\"\nprefix = \"b\"\nmay = [\"promote\"]",
            "rule 1: the permissions 'members', 'promote' and 'backup' apply to the whole cluster",
        ),
        ("[[rule]]\nclient = \"\"\nmay = [\"list\"]", "rule 1: 'client' is empty"),
    ] {
        let line = access(text).1.expect_err("refused");
        assert!(line.contains(expected) && !line.contains('\n'), "wanted: {expected}\n{line}");
    }
}

#[test]
fn a_rule_with_a_star_is_valid_and_has_a_warning() {
    let rule = |client, prefix| format!("[[rule]]\nclient = \"{client}\"\nprefix = \"{prefix}\"\nmay = [\"list\"]");
    for (text, expected) in [
        (rule("a", "backup/*"), "rule 1: the prefix 'backup/*' contains '*'"),
        (rule("*.example.org", ""), "rule 1: the client '*.example.org' contains '*'"),
        (rule("CN=a b", ""), "rule 1: the client 'CN=a b' contains '='"),
        (rule("spiffe://a/*", ""), "rule 1: the client 'spiffe://a/*' contains '*'"),
        (String::new(), "all clients are refused"),
    ] {
        let warnings = access(&text).1.expect("valid").warnings();
        assert!(warnings.len() == 1 && warnings[0].contains(expected), "wanted: {expected}\n{warnings:?}");
    }
    assert_eq!(access(RULES).1.expect("valid").warnings(), Vec::<String>::new());
}

#[test]
fn changed_rules_are_used_at_once_and_damaged_ones_are_ignored() {
    let (dir, access) = access(RULES);
    let access = access.expect("right");
    let path = dir.path().join("access.toml");
    let indexer = caller("indexer-7", &access);
    let generation = access.generation();
    std::fs::write(&path, "[[rule").expect("written");
    access.refresh();
    indexer.authorize(Action::Acquire, "index/a").expect("as before");
    assert_eq!(access.generation(), generation);
    std::fs::write(&path, "[[rule]]\nclient = 'other'\nmay = ['list']").expect("written");
    access.refresh();
    indexer.authorize(Action::Acquire, "index/a").expect_err("its rule is gone");
    assert_ne!(access.generation(), generation);
    std::fs::remove_file(&path).expect("removed");
    access.refresh();
    indexer.authorize(Action::Acquire, "index/a").expect_err("a missing file allows nothing more");
}

#[test]
fn a_certificate_maps_to_one_identity_and_an_extra_name_cannot_evade_a_quota() {
    let long = format!("spiffe://a/{}", "x".repeat(2000));
    let (_dir, access) = access(&format!(
        "rule = [
            {{ client = 'host-1', may = ['list'] }},
            {{ client = 'Shop', may = ['acquire'], quota.sessions = 50 }},
            {{ client = 'spiffe://a/Mail', may = ['acquire'], quota.sessions = 7 }},
            {{ client = '{long}', quota.sessions = 9 }},
            {{ client = '*', quota = {{ sessions = 3, marks = 4 }} }},
        ]"
    ));
    let access = access.expect("right");
    assert_eq!(access.warnings(), [""; 0]);
    for (names, identity, sessions, has_rule) in [
        ("host-1 shop", "shop", 50, true),
        ("SHOP host-2 spiffe://a/Mail", "shop", 50, true),
        ("a host-1 spiffe://a/b", "host-1", 3, true),
        ("host-1 spiffe://a/Mail", "spiffe://a/Mail", 7, true),
        ("a spiffe://a/mail", "spiffe://a/mail", 3, false),
        ("b a", "a", 3, false),
        ("", "(no name)", 3, false),
    ] {
        let caller = caller(names, &access);
        let quota = Quota { sessions: Some(sessions), marks: Some(4), ..Quota::default() };
        assert_eq!(
            (&*caller.identity(), caller.quota(), caller.check_any_permission("").is_ok()),
            (identity, quota, has_rule)
        );
    }
    let [one, other] = [&long, &format!("{long}y")].map(|name| caller(name, &access));
    assert_eq!((one.identity().len(), one.quota().sessions, other.quota().sessions), (255, Some(9), Some(3)));
}

#[test]
fn a_file_that_allows_nothing_does_not_replace_the_rules_and_is_reported_at_startup() {
    for text in ["", "# from a template\n", "rule = []", "[[rule]]\nclient = '*'\nquota = { sessions = 1 }"] {
        let (dir, rules) = access(RULES);
        let rules = rules.expect("valid");
        std::fs::write(dir.path().join("access.toml"), text).expect("written");
        rules.refresh();
        assert!(rules.is_rejected() && access(text).1.expect("a member starts").is_rejected(), "{text}");
        assert_eq!(caller("indexer-7", &rules).listable_prefixes(), ["index/", "public/"]);
    }
}

#[test]
fn the_fingerprint_is_fixed_and_depends_on_the_content_but_not_on_the_layout() {
    let of = |text: &str| Access::fingerprint(Some(&access(text).1.expect("valid")));
    let text = "[[rule]]\nclient = 'x'\nprefix = 'b/'\nmay = ['acquire', 'list']\nquota = { marks = 1 }";
    assert_eq!(of(text), format!("{:08x}", crc32c::crc32c(br#"["x","b/",3,[null,null,null,1]]"#)));
    for (old, new, is_equal) in [
        ("\n", " # note\r\n", true),
        ("'acquire', 'list'", "'list', 'acquire'", true),
        ("'x'", "'y'", false),
        ("b/", "b", false),
        (", 'list'", "", false),
        ("marks", "watches", false),
    ] {
        assert_eq!(of(text) == of(&text.replace(old, new)), is_equal, "{new}");
    }
}
