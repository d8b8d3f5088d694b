//! Lists all waiting clients.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use lock_client::{Party, SessionEntry, WaitGraph, WaitQueue};
use serde::Serialize;

use crate::commands::parties::{PartyJson, ResourceJson};
use crate::output::table::{Align, Layout, Table};
use crate::output::text::{age, client_on_host, lock_name};

/// Waiters with their queues, longest wait first.
pub(super) struct Waiters<'a>(Vec<(&'a WaitQueue, &'a Party)>);

/// A waiter in JSON output. Scripts rely on these keys being stable.
#[derive(Serialize)]
pub(super) struct WaiterJson<'a> {
    #[serde(flatten)]
    resource: ResourceJson<'a>,
    #[serde(flatten)]
    waiter: PartyJson<'a>,
}

impl<'a> Waiters<'a> {
    pub(super) fn all(graph: &'a WaitGraph) -> Self {
        let of_queue = |queue: &'a WaitQueue| queue.waiters.iter().map(move |waiter| (queue, waiter));
        let mut all: Vec<_> = graph.queues().iter().flat_map(of_queue).collect();
        all.sort_by_key(|(_, waiter)| Reverse(waiter.since_ms));
        Waiters(all)
    }

    /// The waiters whose name, client or host contains `text`, ignoring case, or whose process id is `text`. A waiter
    /// also matches if one of its enclosing `runs` does.
    pub(super) fn matching(mut self, text: &str, graph: &WaitGraph, runs: &[SessionEntry]) -> Self {
        let text = text.to_lowercase();
        let matches = |fields: &[&str], pid: u32| {
            fields.iter().any(|field| field.to_lowercase().contains(&text)) || pid.to_string() == text
        };
        let runs = runs.iter().filter(|run| matches(&[&run.client, &run.host], run.pid));
        let runs: BTreeSet<_> = runs.map(|run| run.session).collect();
        self.0.retain(|(queue, waiter)| {
            matches(&[queue.resource.name().as_str(), &waiter.client, &waiter.host], waiter.pid)
                || graph.outer_sessions(waiter.session).any(|outer| runs.contains(&outer))
        });
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn json(&self) -> Vec<WaiterJson<'a>> {
        let json = |&(queue, waiter): &(&'a WaitQueue, _)| WaiterJson {
            resource: (&queue.resource).into(),
            waiter: PartyJson::waiter(waiter),
        };
        self.0.iter().map(json).collect()
    }

    pub(super) fn text(&self, layout: Layout) -> String {
        use Align::{Left, Right};
        let mut table =
            Table::new(&[("WAITED", Right), ("PID", Right), ("KIND", Left), ("NAME", Left), ("WAITER", Left)]);
        for (queue, waiter) in &self.0 {
            table.row([
                age(waiter.since_ms),
                waiter.pid.to_string(),
                queue.resource.kind().to_owned(),
                lock_name(queue.resource.name().as_str()),
                client_on_host(&waiter.client, &waiter.host),
            ]);
        }
        // Don't truncate the names, because the reader needs them for the next command.
        table.render(Layout { columns: None, ..layout })
            + "run 'lockctl why NAME' to see which process is blocking a waiter\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parties::examples::lock;

    #[test]
    fn the_longest_wait_is_first_and_a_search_finds_names_clients_and_process_ids() {
        let graph = WaitGraph::new(vec![lock("Orders/1", &[1], &[2, 3]), lock("users/1", &[1], &[5])]);
        let found = |text| {
            Waiters::all(&graph).matching(text, &graph, &[]).0.iter().map(|it| it.1.session.0).collect::<Vec<_>>()
        };
        assert_eq!(found("db1"), [5, 3, 2]);
        assert_eq!(found("orders"), [3, 2]);
        assert_eq!((found("JOB-2"), found("105"), found("10")), (vec![2], vec![5], vec![]));
    }
}
