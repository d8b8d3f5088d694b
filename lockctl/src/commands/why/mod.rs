//! `lockctl why`: explains why clients are waiting.
//!
//! It only reads the locks and semaphores that have waiters, so other locks cost it nothing.

mod chain;
mod waiters;

use std::collections::BTreeSet;

use lock_client::{LockName, Operator, QueryError, SessionEntry, SessionId, WaitGraph};

use crate::cluster::listings::lock_with_values;
use crate::cluster::session::ask;
use crate::commands::locks::NameDetails;
use crate::commands::why::chain::Chain;
use crate::commands::why::waiters::Waiters;
use crate::options::arguments::{Common, Why};
use crate::output::failure::{Failure, exit};
use crate::output::text::quoted;
use crate::output::{layout, print, print_json, say};

/// `lockctl why`.
pub(crate) async fn why(options: &Why, common: &Common) -> Result<u8, Failure> {
    let Why { name, prefix } = options;
    if let Some(name) = name.as_ref().filter(|name| !name.as_str().starts_with(prefix)) {
        return Err(Failure::usage(format!(
            "the name {} does not start with --prefix {}; change or omit --prefix",
            quoted(name.as_str()),
            quoted(prefix)
        )));
    }
    ask(common, async |client| match name {
        Some(name) => explain(client, name, prefix, common.json).await,
        None => list(client, prefix, common.json).await,
    })
    .await?;
    Ok(exit::OK)
}

async fn list(client: &Operator, prefix: &str, is_json: bool) -> Result<(), Failure> {
    let graph = client.wait_graph(prefix).await?;
    let waiters = Waiters::all(&graph);
    match (is_json, waiters.is_empty()) {
        (true, _) => print_json(&waiters.json()),
        (false, true) => print("no clients are waiting\n"),
        (false, false) => print(&waiters.text(layout(false))),
    }
}

async fn explain(client: &Operator, name: &LockName, prefix: &str, is_json: bool) -> Result<(), Failure> {
    // Reads that arrive together share a commit, so read the holders now, before we know whether we need them.
    let (graph, holders) = tokio::join!(visible_graph(client, name, prefix), holders(client, name));
    let graph = graph?;
    let layout = layout(false);
    let mut chain = Chain::new(&graph, name);
    let mut title = String::new();
    let mut runs = Vec::new();
    // A job can be stuck even though it holds its own lock.
    if chain.is_empty() && !graph.queues().is_empty() {
        chain = Chain::from_sessions(&graph, name, holders?);
        title = format!("the holder of {} is itself waiting:", quoted(name.as_str()));
    }
    if chain.is_empty() {
        runs = outer_runs(client, &graph).await?;
        let named = runs.iter().filter(|run| run.client == name.as_str() || run.pid.to_string() == name.as_str());
        chain = Chain::from_sessions(&graph, name, named.map(|run| run.session).collect());
        title = format!("{} is a 'lockctl run' process whose command is waiting:", quoted(name.as_str()));
    }
    chain.read_values(client).await?;
    if is_json {
        return print_json(&chain.json());
    }
    if !chain.is_empty() {
        let title = if title.is_empty() { title } else { layout.wrap(&title) + "\n" };
        return print(&(title + &chain.text(layout)));
    }
    let mut text = layout.wrap(&format!("no clients are waiting for {}", quoted(name.as_str())));
    let named = NameDetails::read(name, client).await?;
    let similar = Waiters::all(&graph).matching(name.as_str(), &graph, &runs);
    if !named.is_unused() {
        text += &named.text(layout);
    }
    if !similar.is_empty() {
        text += &format!("\nwaiters that match {}:\n{}", quoted(name.as_str()), similar.text(layout));
    } else if !graph.queues().is_empty() {
        text += "run 'lockctl why' without a name to list all waiting clients\n";
    }
    print(&text)
}

/// The sessions that hold the lock or a permit with this name.
async fn holders(client: &Operator, name: &LockName) -> Result<Vec<SessionId>, QueryError> {
    let (lock, semaphore) = tokio::try_join!(lock_with_values(client, name), client.inspect_semaphore(name.as_str()))?;
    let of_lock = lock.holders.iter().map(|held| held.holder.session);
    Ok(of_lock.chain(semaphore.holders.iter().map(|permit| permit.session)).collect())
}

/// The sessions of the runs that enclose a waiter, as far as the access rules show them.
async fn outer_runs(client: &Operator, graph: &WaitGraph) -> Result<Vec<SessionEntry>, QueryError> {
    let waiters = graph.queues().iter().flat_map(|queue| &queue.waiters);
    let outer: BTreeSet<_> = waiters.flat_map(|waiter| graph.outer_sessions(waiter.session)).collect();
    if outer.is_empty() {
        return Ok(Vec::new());
    }
    Ok(client.sessions().await?.into_iter().filter(|entry| outer.contains(&entry.session)).collect())
}

/// The waits under `prefix`, or only those under `name` if the access rules hide the others.
async fn visible_graph(client: &Operator, name: &LockName, prefix: &str) -> Result<WaitGraph, QueryError> {
    match client.wait_graph(prefix).await {
        Err(QueryError::Denied(_)) if prefix.is_empty() => {
            let graph = client.wait_graph(name.as_str()).await?;
            say("you do not have permission to list all locks, so some blockers may not be shown; pass a --prefix \
                    that you have access to");
            Ok(graph)
        }
        graph => graph,
    }
}
