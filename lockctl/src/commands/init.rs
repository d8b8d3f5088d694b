//! `lockctl init`: tells empty members to create their cluster.
//!
//! Members cannot tell their first start from a start after all disks were lost, so they wait for this command. A file
//! with a bootstrap code also keeps a script from repeating the command after such a loss, because **this command
//! deletes the file as soon as it sees the cluster with that code.**

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Instant;

use futures::future::join_all;
use lock_client::{Operator, Refusal};
use wire::input;

use crate::cluster::change::Change;
use crate::cluster::observer::gather;
use crate::cluster::status::Cluster;
use crate::cluster::unreachable::group_by_reason;
use crate::commands::in_sync::{self, PAUSE, check_timeout};
use crate::options::arguments::Common;
use crate::options::deployment::{Init, Wait};
use crate::output::failure::{Failure, exit};
use crate::output::say;

/// Maximum size of the file. A code is 16 bytes long.
const FILE_MAX_BYTES: u64 = 1024;

/// Creates the cluster unless it already exists, and waits until all members are in sync.
pub(crate) async fn run(options: &Init, common: &Common) -> Result<u8, Failure> {
    let begun = Instant::now();
    // Waiting for the members is slow and silent, so a forgotten setting would otherwise look like a hang.
    if common.has_default_endpoints {
        say("no endpoints are configured, so using ports 7101 to 7103 on this host; to change that, pass --endpoints");
    }
    match &options.file {
        None => create_cluster(None, options, begun, common).await?,
        Some(file) => match read_code(file)? {
            Some(code) => create_cluster_and_delete(file, &code, options, begun, common).await?,
            None => find_existing_cluster(file, options, begun, common).await?,
        },
    }
    in_sync::wait_for(&Wait { id: None, timeout: options.timeout }, true, common).await
}

/// The code from a file written by `lock-server setup`.
struct Code<'a> {
    text: &'a str,
    /// Tells the operator why an unfinished attempt must be repeated.
    repeat_hint: String,
}

async fn create_cluster_and_delete(
    file: &Path,
    text: &str,
    options: &Init,
    begun: Instant,
    common: &Common,
) -> Result<(), Failure> {
    let repeat = format!("run this command again to finish the setup and delete {}", file.display());
    create_cluster(Some(&Code { text, repeat_hint: repeat }), options, begun, common).await?;
    fs::remove_file(file).map_err(|error| {
        Failure::system(format!(
            "the cluster exists, but {} could not be deleted ({error}); delete the file manually so that it cannot be \
             used to create an empty cluster later",
            file.display()
        ))
    })
}

/// Keeps asking the members to create their cluster until it exists. A request is only valid for a few seconds, so it
/// is repeated in each round.
async fn create_cluster(
    code: Option<&Code<'_>>,
    options: &Init,
    begun: Instant,
    common: &Common,
) -> Result<(), Failure> {
    // Assume that the cluster predates this call, unless members respond without one.
    let mut existed_before = true;
    let mut has_requested_creation = false;
    let mut has_announced_creation = false;
    loop {
        let cluster = gather(common).await;
        let exists = cluster.status.view.is_some();
        if exists && code.is_none() {
            break;
        }
        if cluster.has_any_response() && !exists {
            existed_before = false;
        }

        // Creating a cluster needs every member's agreement, so wait until all of them respond. For an existing
        // cluster, we only compare the code, and one member is enough for that.
        if exists || cluster.silent_addresses().is_empty() {
            let is_accepted = send_bootstrap_code(code.map_or("", |code| code.text), &cluster, common).await?;
            has_requested_creation |= !exists;
            // Only a member with the same code proves that this is the cluster that the file belongs to.
            if is_accepted && exists {
                break;
            }
            if is_accepted && !has_announced_creation {
                has_announced_creation = true;
                match code {
                    Some(code) => say(&format!("creating the cluster; if interrupted, {}", code.repeat_hint)),
                    None => say("creating the cluster"),
                }
            }
        }

        if let Err(mut failure) = pause_unless_timed_out(&cluster, options, begun, common).await {
            if has_requested_creation {
                let silent: Vec<_> = cluster.silent_addresses().into_iter().map(|(address, _)| address).collect();
                if !exists && !silent.is_empty() {
                    let why = format!("the cluster has not formed yet, and {} did not respond", silent.join(", "));
                    failure = Failure::new(exit::UNAVAILABLE, why);
                }
                let unknown = Change::new("the creation of the cluster", "lockctl status").unknown(&failure);
                failure = unknown.with_hint("every member must be running and listed in --endpoints");
            }
            if let Some(code) = code {
                failure = failure.with_hint(&code.repeat_hint);
            }
            return Err(failure);
        }
    }

    if existed_before {
        say("the cluster already exists");
    }
    Ok(())
}

/// Handles a missing file, which an earlier call may have deleted. Succeeds when a member reports a cluster, and fails
/// when all members have responded without one.
async fn find_existing_cluster(file: &Path, options: &Init, begun: Instant, common: &Common) -> Result<(), Failure> {
    let file = file.display();
    loop {
        let cluster = gather(common).await;
        if cluster.status.view.is_some() {
            say(&format!(
                "the cluster already exists. {file} was not found, which is normal because 'lockctl init' deletes it; \
                 if the bootstrap code is still stored elsewhere, run this command again with that path to delete it"
            ));
            return Ok(());
        }
        if cluster.silent_addresses().is_empty() {
            return Err(Failure::usage(format!("{file} does not exist, and the members have no data")).with_hint(
                "for a new cluster, check the path to the bootstrap code. If the cluster existed before, its data is \
                 lost or not mounted, so check the volumes or restore from a backup (see docs/operate/backup.md)",
            ));
        }
        pause_unless_timed_out(&cluster, options, begun, common).await?;
    }
}

/// Sleeps until the next round. On timeout, fails with what the cluster is still missing.
async fn pause_unless_timed_out(
    cluster: &Cluster,
    options: &Init,
    begun: Instant,
    common: &Common,
) -> Result<(), Failure> {
    let missing = [group_by_reason(&cluster.silent_addresses()), cluster.verdict().lines].concat();
    check_timeout(cluster, &missing, begun, options.timeout, common).await?;
    tokio::time::sleep(PAUSE).await;
    Ok(())
}

/// Returns `None` if the file does not exist.
fn read_code(file: &Path) -> Result<Option<String>, Failure> {
    if fs::metadata(file).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return Ok(None);
    }
    match input::read_text(file, FILE_MAX_BYTES) {
        // Members would mistake an empty code for a request without one.
        Ok(text) if text.is_empty() => {
            Err(Failure::usage(format!("{} is empty; pass the file that contains the bootstrap code", file.display())))
        }
        Ok(text) => Ok(Some(text)),
        Err(problem) => {
            Err(Failure::usage(format!("cannot read the bootstrap code from {}: {problem}", file.display())))
        }
    }
}

/// Sends the bootstrap code, which may be empty, to the members that have a cluster, or to all members if none has.
/// Returns whether any accepted it.
async fn send_bootstrap_code(code: &str, cluster: &Cluster, common: &Common) -> Result<bool, Failure> {
    let exists = cluster.status.view.is_some();
    let mut members = cluster.responding_members();
    if exists {
        // A response from a member without a view would prove nothing about the existing cluster.
        members.retain(|id, _| cluster.report_of(*id).is_some_and(|status| status.view.is_some()));
    }

    let show = |(id, address): (u64, String)| async move {
        // An invalid address counts as a request without a result, which the loop below ignores.
        let Ok(endpoint) = address.parse() else { return (id, Err(Refusal::Unknown)) };
        // A member that creates a cluster by itself needs no request. Before 0.2.0, it would even reject one.
        if code.is_empty() && Operator::may_bootstrap_at(&endpoint, common.tls.as_ref()).await == Ok(true) {
            return (id, Ok(()));
        }
        (id, Operator::allow_bootstrap_at(&endpoint, common.tls.as_ref(), code).await)
    };
    let answers = join_all(members.into_iter().map(show)).await;
    let is_accepted = answers.iter().any(|(_, answer)| answer.is_ok());

    // One member is enough to identify an existing cluster, even if others have another code or none.
    if exists && is_accepted {
        return Ok(true);
    }

    // A wrong code or a missing permission needs the operator's attention. The caller retries after other errors.
    for (id, answer) in answers {
        match answer {
            Err(Refusal::Invalid(why)) => return Err(Failure::usage(format!("member {id}: {why}"))),
            Err(Refusal::Denied(why)) => return Err(Failure::new(exit::DENIED, why)),
            _ => {}
        }
    }
    Ok(is_accepted)
}
