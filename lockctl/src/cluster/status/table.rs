//! The member table.

use clap::builder::styling::Style;
use lock_client::Role;

use super::{Cluster, or_empty, role};
use crate::output::table::{Align, BAD, Table, WARNING};

impl Cluster {
    /// One row per member, without the `hidden` columns.
    pub(crate) fn table(&self, hidden: &[&str]) -> Table {
        use Align::{Left, Right};
        let columns = [
            ("MEMBER", Right),
            ("ADDRESS", Left),
            ("ROLE", Left),
            ("IN-SYNC", Left),
            ("APPLIED-OP", Right),
            ("PID", Right),
            ("STATE-HASH", Left),
            ("DURABILITY", Left),
        ];
        let has_addresses = self.status.members.iter().any(|member| !member.address.is_empty());
        let shown = columns.map(|(title, _)| !hidden.contains(&title) && (has_addresses || title != "ADDRESS"));
        let mut table = Table::new(&filter_shown(shown, columns));
        for member in &self.status.members {
            let cells = [
                or_empty(member.id),
                member.address.clone(),
                role(member.role).to_owned(),
                yes_no(self.is_in_sync(member)).to_owned(),
                or_empty(member.applied_op),
                or_empty(member.pid),
                or_empty(member.state_hash.as_ref()),
                or_empty(member.durability.as_ref()),
            ];
            table.styled_row(style(member.role), filter_shown(shown, cells));
        }
        table
    }
}

/// Keeps only the items that are shown.
fn filter_shown<T, const N: usize>(shown: [bool; N], items: [T; N]) -> Vec<T> {
    items.into_iter().zip(shown).filter_map(|(item, is_shown)| is_shown.then_some(item)).collect()
}

fn style(role: Role) -> Style {
    match role {
        Role::Primary | Role::Backup | Role::Witness => Style::new(),
        Role::Syncing | Role::Learner | Role::Unlisted | Role::Leaving => WARNING,
        Role::Unreachable => BAD,
    }
}

fn yes_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}
