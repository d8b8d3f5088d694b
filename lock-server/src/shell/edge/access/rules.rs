//! The contents of an access rules file.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use lock_protocol::{IDENTITY_MAX_BYTES, Quota};
use serde::Deserialize;
use wire::input::{find_character, quoted};

use super::Action;
use crate::shell::edge::owners::{is_uri, normalized};
use crate::shell::program::PROGRAM;

/// The client name that makes a rule apply to all clients.
const ALL: &str = "*";
/// Identity of all certificates without a name.
const NO_NAME: &str = "(no name)";

#[derive(Debug, Default, Hash, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rules {
    #[serde(default)]
    pub(super) rule: Vec<Rule>,
    /// The quota of each identity that has one, plus the one for [`ALL`].
    #[serde(skip)]
    quotas: BTreeMap<String, RuleQuota>,
}

#[derive(Debug, Hash, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rule {
    client: String,
    #[serde(default)]
    pub(super) prefix: String,
    #[serde(default)]
    may: Vec<Action>,
    quota: Option<RuleQuota>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "a table such as { sessions = 100 }")]
struct RuleQuota {
    sessions: Option<u64>,
    #[serde(alias = "lock_entries")]
    lock_entries: Option<u64>,
    watches: Option<u64>,
    marks: Option<u64>,
}

impl Rules {
    pub(super) fn read(path: &Path) -> Result<Rules, String> {
        let mut rules: Rules = PROGRAM.read_toml(path)?;
        for (number, rule) in (1..).zip(&rules.rule) {
            let placed = |problem| format!("{}: rule {number}: {problem}", path.display());
            rule.check().map_err(placed)?;
            if let Some(quota) = rule.quota
                && rules.quotas.insert(shortened(&normalized(&rule.client)).into_owned(), quota).is_some()
            {
                return Err(placed(format!(
                    "an earlier rule has a quota for {}; a quota covers all prefixes, so put it in a single rule",
                    quoted(&rule.client)
                )));
            }
        }
        Ok(rules)
    }

    /// One line for each rule that has a warning, and one if no rule allows anything.
    pub(super) fn warnings(&self) -> Vec<String> {
        let lines = (1..).zip(&self.rule).map(|(number, rule)| Some(format!("rule {number}: {}", rule.warning()?)));
        let empty = self
            .allows_nothing()
            .then(|| "rules grant no permissions, so all clients are refused; add at least one rule".into());
        lines.flatten().chain(empty).collect()
    }

    pub(super) fn allows_nothing(&self) -> bool {
        self.rule.iter().all(|rule| rule.may.is_empty())
    }

    /// A checksum that must stay stable across versions. It ignores comments and layout, but covers the order of the
    /// rules, which can determine an identity.
    pub(super) fn fingerprint(&self) -> u32 {
        self.rule.iter().fold(0, |sum, Rule { client, prefix, may, quota }| {
            let rights = may.iter().fold(0_u32, |bits, action| bits | (1 << *action as u32));
            let quota = quota.map(|it| [it.sessions, it.lock_entries, it.watches, it.marks]);
            let text = serde_json::json!([normalized(client), prefix, rights, quota]).to_string();
            crc32c::crc32c_append(sum, text.as_bytes())
        })
    }

    /// See [`lock_protocol::Level::listable_prefixes`].
    pub(super) fn listable_prefixes(&self, names: &[String]) -> Vec<String> {
        let rules = self.rule.iter().filter(|rule| rule.may.contains(&Action::List) && rule.applies_to(names));
        let mut prefixes = Vec::from_iter(rules.map(|rule| rule.prefix.clone()).collect::<BTreeSet<_>>());
        prefixes.dedup_by(|longer, kept| longer.starts_with(kept.as_str()));
        prefixes
    }

    /// Returns whether a client with these names may do this to all locks whose names begin with
    /// `target`.
    pub(super) fn allows(&self, names: &[String], action: Action, target: &str) -> bool {
        self.rule
            .iter()
            .any(|rule| rule.may.contains(&action) && target.starts_with(&rule.prefix) && rule.applies_to(names))
    }

    pub(super) fn allows_anything(&self, names: &[String]) -> bool {
        self.rule.iter().any(|rule| !rule.may.is_empty() && rule.applies_to(names))
    }

    /// The identity of a certificate with these sorted names; see the parent module.
    pub(super) fn identity<'a>(&self, names: &'a [String]) -> Cow<'a, str> {
        let mut by_priority = self.rule.iter().filter(|rule| rule.quota.is_some()).chain(&self.rule);
        let name = match names {
            [only] => Some(only),
            _ => by_priority.find_map(|rule| rule.matching_name(names)),
        };
        let name = name.or_else(|| names.iter().find(|name| is_uri(name))).or(names.first());
        shortened(name.map_or(NO_NAME, String::as_str))
    }

    pub(super) fn quota(&self, identity: &str) -> Quota {
        let [own, all] = [identity, ALL].map(|client| self.quotas.get(client).copied().unwrap_or_default());
        Quota {
            sessions: own.sessions.or(all.sessions),
            lock_entries: own.lock_entries.or(all.lock_entries),
            watches: own.watches.or(all.watches),
            marks: own.marks.or(all.marks),
        }
    }
}

/// Replaces the end of a name with a checksum if the name is too long for an identity.
fn shortened(name: &str) -> Cow<'_, str> {
    if name.len() <= IDENTITY_MAX_BYTES {
        return name.into();
    }
    let end = format!("...{:08x}", crc32c::crc32c(name.as_bytes()));
    (name[..name.floor_char_boundary(IDENTITY_MAX_BYTES - end.len())].to_owned() + &end).into()
}

/// Describes the first character that would be unusual in a certificate name, which is a URI or a DNS name.
fn unusual_character(name: &str) -> Option<String> {
    if is_uri(name) {
        find_character(name, |c| !c.is_ascii_graphic() || c == '*')
    } else {
        find_character(name, |c| !c.is_ascii_alphanumeric() && !"-._".contains(c))
    }
}

impl Rule {
    fn applies_to(&self, names: &[String]) -> bool {
        self.client == ALL || self.matching_name(names).is_some()
    }

    fn matching_name<'a>(&self, names: &'a [String]) -> Option<&'a String> {
        names.iter().find(|name| **name == self.client || (name.eq_ignore_ascii_case(&self.client) && !is_uri(name)))
    }

    /// Rejects a rule that can never apply.
    fn check(&self) -> Result<(), String> {
        let Rule { client, prefix, may, quota } = self;
        if client.is_empty() {
            return Err("'client' is empty; use a name from a certificate, or \"*\"".into());
        }
        if *quota == Some(RuleQuota::default()) {
            return Err("'quota' is empty; set a limit for sessions, lock-entries, watches or marks".into());
        }

        // A quota covers all prefixes, so a rule with a prefix must also allow something.
        let is_rule_for_quota = quota.is_some() && prefix.is_empty();
        if may.is_empty() && !is_rule_for_quota {
            return Err("'may' is empty or missing; list the client's permissions".into());
        }

        let concerns_cluster =
            may.iter().any(|action| matches!(action, Action::Members | Action::Promote | Action::Backup));
        if concerns_cluster && !prefix.is_empty() {
            return Err(
                "the permissions 'members', 'promote' and 'backup' apply to the whole cluster; put them in a rule \
                 without a prefix"
                    .into(),
            );
        }
        Ok(())
    }

    /// Explains why the rule probably does not do what its author expects. Such a rule is still valid, because lock and
    /// certificate names can contain `*`.
    fn warning(&self) -> Option<String> {
        // The author may have meant a wildcard or a list, but only a client of exactly "*" is a wildcard.
        if self.client != ALL
            && let Some(place) = unusual_character(&self.client)
        {
            let client = quoted(&self.client);
            return Some(format!(
                "the client {client} contains {place}, so the rule only matches a certificate with exactly this name"
            ));
        }

        let place = find_character(&self.prefix, |c| c == '*' || c.is_control())?;
        let prefix = quoted(&self.prefix);
        Some(format!(
            "the prefix {prefix} contains {place}, so the rule only matches locks whose names begin with \
             exactly this text"
        ))
    }
}
