//! Access rules: what each client may do to which locks.
//!
//! The rules are in a TOML file of their own, because a member reads them again while it runs:
//!
//! ```toml
//! [[rule]]
//! client = "indexer-7"            # a DNS name in the client's certificate, or "*" for all clients
//! prefix = "index/"               # beginning of the locks' names; without it, all locks
//! may = ["acquire", "list"]       # also force-release; without a prefix, members, promote, backup
//! ```
//!
//! With a file, everything that no rule allows is refused. The member that receives a request
//! refuses it before it enters the log, so members with different files still execute the same ops.
//! Releasing, cancelling, renewing a session, ending it, and upgrading a held lock are always
//! allowed. If a changed file is wrong, the old rules stay in use.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lock_protocol::{Command, MemberChange, Outcome, Query, Quota, Refusal, Request};
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use wire::input::{find_character, quoted};

use crate::shell::program::PROGRAM;

/// An action that a rule can allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    /// Acquire locks and permits, publish values, and set marks.
    Acquire,
    /// Query or watch the holders and waiters of locks and semaphores, and list marks.
    List,
    /// End grants and permits by force, and delete marks.
    ForceRelease,
    /// Add, remove and replace members.
    Members,
    /// Make another member primary.
    Promote,
    /// Fetch the whole state, including the secrets of sessions.
    Backup,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    client: String,
    #[serde(default)]
    prefix: String,
    may: Vec<Action>,
}

/// The content of a file.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rules {
    #[serde(default)]
    rule: Vec<Rule>,
}

/// The rules in use. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Access(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    rules: RwLock<Rules>,
    /// State of the file at the last attempt to read it, successful or not.
    last_read: Mutex<Stamp>,
}

/// Modification time (s, ns), inode and size of a file. `None` if it cannot be examined.
type Stamp = Option<(i64, i64, u64, u64)>;

/// A client, identified by the names in its certificate.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    names: Arc<[String]>,
    access: Option<Access>,
}

impl Access {
    /// Reads the file.
    ///
    /// # Errors
    /// One line with the place and the cause.
    pub(crate) fn read(path: &Path) -> Result<Access, String> {
        let last_read = Mutex::new(stamp(path));
        let rules = RwLock::new(Rules::read(path)?);
        Ok(Access(Arc::new(Inner { path: path.to_owned(), rules, last_read })))
    }

    /// One line for each rule that probably does not do what its author expects.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.0.rules.read().warnings()
    }

    /// Refuses a prefix with `*`, which its author almost certainly meant as a wildcard. A member
    /// only warns about it, because the first version accepted such a rule.
    pub(crate) fn check_prefixes(&self) -> Result<(), String> {
        for (number, Rule { prefix, .. }) in (1..).zip(&self.0.rules.read().rule) {
            if prefix.contains('*') {
                return Err(format!(
                    "{}: rule {number}: a prefix takes no '*', but it is {}; write only the beginning of the names, \
                     or leave out prefix for all locks",
                    self.0.path.display(),
                    quoted(prefix)
                ));
            }
        }
        Ok(())
    }

    /// Logs the warnings.
    pub(crate) fn log_warnings(&self) {
        for warning in self.warnings() {
            tracing::warn!(path = %self.0.path.display(), "{warning}");
        }
    }

    /// Reads the file again if it has changed.
    pub(crate) fn refresh(&self) {
        let changed = *self.0.last_read.lock() != stamp(&self.0.path);
        if changed {
            self.read_again();
        }
    }

    /// Reads the file again, even if it has not changed.
    pub(crate) fn read_again(&self) {
        let Inner { path, rules, last_read } = &*self.0;
        // The stamp is taken before the file is read. So if the file changes meanwhile, it is read
        // again later.
        *last_read.lock() = stamp(path);
        match Rules::read(path) {
            Ok(read) => {
                *rules.write() = read;
                tracing::info!(path = %path.display(), "access rules read again");
                self.log_warnings();
            }
            Err(problem) => {
                tracing::warn!(problem, "the new access rules are wrong; the old ones stay in use");
            }
        }
    }
}

fn stamp(path: &Path) -> Stamp {
    let found = std::fs::metadata(path).ok()?;
    Some((found.mtime(), found.mtime_nsec(), found.ino(), found.size()))
}

impl Rule {
    /// Refuses a rule that can never apply.
    fn check(&self) -> Result<(), String> {
        let Rule { client, prefix, may } = self;
        if client.is_empty() {
            return Err("client is empty; write a name from a certificate, or \"*\"".into());
        }
        if may.is_empty() {
            return Err("may is empty; write what the client may do".into());
        }
        let concerns_cluster = |action: &Action| matches!(action, Action::Members | Action::Promote | Action::Backup);
        if !prefix.is_empty() && may.iter().any(concerns_cluster) {
            return Err(
                "members, promote and backup do not concern single locks; put them into a rule without prefix".into()
            );
        }
        Ok(())
    }

    /// Explains why the rule probably does not do what its author expects. Such a rule is valid:
    /// names of locks and certificates can contain `*`.
    fn warning(&self) -> Option<String> {
        let is_in_dns_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if self.client != "*"
            && let Some(place) = find_character(&self.client, |c| !is_in_dns_name(c))
        {
            let client = quoted(&self.client);
            return Some(format!(
                "the client {client} has {place}; it only matches a certificate with exactly this name"
            ));
        }
        let place = find_character(&self.prefix, |c| c == '*' || c.is_control())?;
        let prefix = quoted(&self.prefix);
        Some(format!("the prefix {prefix} has {place}; it only matches locks whose names begin with exactly this text"))
    }
}

impl Rules {
    /// One line for each rule that has a warning.
    fn warnings(&self) -> Vec<String> {
        let lines = (1..).zip(&self.rule).map(|(number, rule)| Some(format!("rule {number}: {}", rule.warning()?)));
        lines.flatten().collect()
    }

    fn read(path: &Path) -> Result<Rules, String> {
        let rules: Rules = PROGRAM.read_toml(path)?;
        for (number, rule) in (1..).zip(&rules.rule) {
            rule.check().map_err(|problem| format!("{}: rule {number}: {problem}", path.display()))?;
        }
        Ok(rules)
    }

    /// Returns whether a client with these names may do this to all locks whose names begin with
    /// `target`.
    fn allow(&self, names: &[String], action: Action, target: &str) -> bool {
        let is_meant =
            |rule: &Rule| rule.client == "*" || names.iter().any(|name| name.eq_ignore_ascii_case(&rule.client));
        self.rule.iter().any(|rule| rule.may.contains(&action) && target.starts_with(&rule.prefix) && is_meant(rule))
    }
}

impl Caller {
    pub(crate) fn new(names: Vec<String>, access: Option<Access>) -> Self {
        Caller { names: names.into(), access }
    }

    /// The name under which the client's use is counted. Empty without TLS.
    pub(crate) fn identity(&self) -> String {
        self.names.first().cloned().unwrap_or_default()
    }

    /// The limits of the client's identity.
    pub(crate) fn quota(&self) -> Quota {
        Quota::default()
    }

    /// Returns the refusal of each request, or `None` for an allowed one.
    pub(crate) fn denied(&self, requests: &[Request]) -> Vec<Option<Outcome>> {
        let denied = |request: &Request| {
            let acquires = match &request.command {
                Command::AcquirePermit { name, .. } => {
                    return self.check(Action::Acquire, name.as_str()).err().map(|reason| Outcome::Denied { reason });
                }
                Command::Acquire { .. } | Command::AcquireAll { .. } => true,
                Command::Release { requeue, .. } => requeue.is_some(),
                Command::Cancel { .. }
                | Command::Downgrade { .. }
                | Command::Upgrade { .. }
                | Command::ReleasePermit { .. } => false,
            };
            let mut names = request.command.names().filter(|_| acquires);
            let refused = names.find_map(|name| self.check(Action::Acquire, name.as_str()).err());
            refused.map(|reason| Outcome::Denied { reason })
        };
        requests.iter().map(denied).collect()
    }

    pub(crate) fn may_ask(&self, query: &Query) -> Result<(), Refusal> {
        let target = match query {
            Query::Locks { prefix, .. } => prefix.as_str(),
            Query::Inspect { name } | Query::Forced { name } => name.as_str(),
            Query::Kept { .. } => "",
        };
        self.may(Action::List, target)
    }

    pub(crate) fn may_change(&self, change: &MemberChange) -> Result<(), Refusal> {
        match change {
            MemberChange::Promote { .. } => self.may(Action::Promote, ""),
            MemberChange::Add { .. } | MemberChange::Remove { .. } | MemberChange::Replace { .. } => {
                self.may(Action::Members, "")
            }
        }
    }

    pub(crate) fn may(&self, action: Action, target: &str) -> Result<(), Refusal> {
        self.check(action, target).map_err(Refusal::Denied)
    }

    fn check(&self, action: Action, target: &str) -> Result<(), String> {
        let Some(access) = &self.access else { return Ok(()) };
        match access.0.rules.read().allow(&self.names, action, target) {
            true => Ok(()),
            false => Err(format!("no access rule allows {self} to {}", action.on(target))),
        }
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.names {
            [] => f.write_str("a client without a DNS name in its certificate"),
            names => write!(f, "the client {}", names.join(", ")),
        }
    }
}

impl Action {
    /// Describes the action on a target.
    fn on(self, target: &str) -> String {
        match self {
            Action::Acquire => format!("acquire '{target}'"),
            Action::List if target.is_empty() => "list all locks; name an allowed prefix".into(),
            Action::List => format!("list '{target}'"),
            Action::ForceRelease => format!("force-release '{target}'"),
            Action::Members => "change the members".into(),
            Action::Promote => "promote a member".into(),
            Action::Backup => "save a backup".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{FencingToken, LockName, Mode, RequestNumber};

    use super::*;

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

    fn caller(name: &str, access: &Access) -> Caller {
        Caller::new(vec![name.to_owned()], Some(access.clone()))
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
            let answer = caller(name, &access).may(action, target);
            assert_eq!(answer.is_ok(), allowed, "{name} {action:?} '{target}': {answer:?}");
        }
        let unnamed = Caller::new(Vec::new(), Some(access));
        unnamed.may(Action::List, "public/").expect("every client may");
        let line = unnamed.may(Action::List, "").expect_err("refused").to_string();
        assert!(line.contains("without a DNS name in its certificate"), "{line}");
    }

    #[test]
    fn without_rules_everything_is_allowed() {
        let client = Caller::new(Vec::new(), None);
        client.may(Action::Members, "").expect("allowed");
        client.may(Action::Acquire, "a").expect("allowed");
    }

    #[test]
    fn only_the_requests_that_acquire_a_lock_are_refused() {
        let (_dir, access) = access(RULES);
        let caller = caller("indexer-7", &access.expect("right"));
        let name = || LockName::new("billing/a").expect("a name");
        let (token, mode) = (FencingToken(1), Mode::Exclusive);
        let commands = [
            Command::Acquire { name: name(), mode },
            Command::Acquire { name: LockName::new("index/a").expect("a name"), mode },
            Command::Release { name: name(), token, requeue: Some(mode) },
            Command::Release { name: name(), token, requeue: None },
            Command::Cancel { name: name(), acquire: RequestNumber(1) },
            Command::Downgrade { name: name(), token },
            Command::Upgrade { name: name(), token },
        ];
        let requests: Vec<_> =
            commands.into_iter().map(|command| Request { number: RequestNumber(1), command }).collect();
        let denied = caller.denied(&requests);
        assert_eq!(
            denied.iter().map(Option::is_some).collect::<Vec<_>>(),
            [true, false, true, false, false, false, false]
        );
        let reason = "no access rule allows the client indexer-7 to acquire 'billing/a'";
        assert_eq!(denied[0], Some(Outcome::Denied { reason: reason.into() }));
    }

    #[test]
    fn a_wrong_file_is_refused_with_its_place_and_cause() {
        for (text, expected) in [
            (
                "[[rule]]\nclient = \"a\"\nmay = [\"fly\"]",
                "access.toml:3: unknown variant `fly`, expected one of `acquire`",
            ),
            ("[[rule]]\nclient = \"a\"\n", "missing field `may`"),
            ("[[rules]]\n", "unknown field `rules`"),
            ("[[rule]]\nclient = \"a\"\nmay = []", "rule 1: may is empty"),
            (
                "[[rule]]\nclient = \"a\"\nprefix = \"b\"\nmay = [\"promote\"]",
                "rule 1: members, promote and backup do not concern single locks",
            ),
            ("[[rule]]\nclient = \"\"\nmay = [\"list\"]", "rule 1: client is empty"),
        ] {
            let line = access(text).1.expect_err("refused");
            assert!(line.contains(expected) && !line.contains('\n'), "wanted: {expected}\n{line}");
        }
    }

    #[test]
    fn a_rule_with_a_star_is_valid_and_has_a_warning() {
        let rule = |client, prefix| format!("[[rule]]\nclient = \"{client}\"\nprefix = \"{prefix}\"\nmay = [\"list\"]");
        for (text, expected) in [
            (rule("a", "backup/*"), "rule 1: the prefix 'backup/*' has '*'"),
            (rule("*.example.org", ""), "rule 1: the client '*.example.org' has '*'"),
            (rule("CN=a b", ""), "rule 1: the client 'CN=a b' has '='"),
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
        let (path, indexer) = (dir.path().join("access.toml"), caller("indexer-7", &access));
        std::fs::write(&path, "[[rule").expect("written");
        access.refresh();
        indexer.may(Action::Acquire, "index/a").expect("as before");
        std::fs::write(&path, "").expect("written");
        access.refresh();
        indexer.may(Action::Acquire, "index/a").expect_err("no rule is left");
        std::fs::remove_file(&path).expect("removed");
        access.refresh();
        indexer.may(Action::Acquire, "index/a").expect_err("a missing file allows nothing more");
    }
}
