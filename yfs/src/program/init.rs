//! `yfs init`: allows empty members to create their store, following [`rsm_service::BootstrapPolicy`].

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use wire::{Endpoint, Tls};

use super::PROGRAM;
use super::flags::AccessFlags;
use crate::client::member::{Member, context};

/// How long to wait for all members to start and create the store.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for connecting. It is shorter than a member's permission to bootstrap, which each round renews.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between rounds.
const PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn run(flags: AccessFlags) -> ExitCode {
    match init(&flags).await {
        Ok(text) => PROGRAM.print(text),
        Err(line) => PROGRAM.complain(&line),
    }
}

async fn init(flags: &AccessFlags) -> Result<&'static str, String> {
    let (endpoints, tls) = flags.store()?;
    let began = Instant::now();
    let mut has_asked = false;
    loop {
        let (members, problems) = dial_all(&endpoints, tls.as_ref()).await;
        if members.iter().any(|(_, member)| member.cluster != 0) {
            return Ok(if has_asked { "created the store\n" } else { "the store already exists\n" });
        }

        // All members must agree to a new store.
        if problems.is_empty() {
            has_asked = true;
            for (endpoint, member) in members {
                // If the connection breaks, the next round asks again.
                if let Ok(Err(refusal)) = member.ask(|client| client.allow_bootstrap(context())).await {
                    return Err(format!("the member at {endpoint} refused to create the store: {refusal}"));
                }
            }
        }

        if began.elapsed() >= TIMEOUT {
            return Err(format!(
                "the store was not created within {}{}; make sure that every member is running and listed in \
                 --store, and check the members' logs",
                wire::readable(TIMEOUT),
                problems.concat()
            ));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the members that respond, and a short description of the problem with each of the others.
async fn dial_all<'a>(endpoints: &'a [Endpoint], tls: Option<&Tls>) -> (Vec<(&'a Endpoint, Arc<Member>)>, Vec<String>) {
    let dialled = join_all(endpoints.iter().map(|endpoint| Member::dial(endpoint, tls, DIAL_TIMEOUT))).await;
    let mut members = Vec::new();
    let mut problems = Vec::new();
    for (endpoint, result) in endpoints.iter().zip(dialled) {
        match result {
            Ok(member) => members.push((endpoint, member)),
            Err(error) => problems.push(format!("; cannot connect to the member at {endpoint}: {error}")),
        }
    }
    (members, problems)
}
