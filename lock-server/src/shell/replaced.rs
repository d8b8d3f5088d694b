//! Keeps a member from starting alongside the cluster that has replaced its own (rule 5 of [`crate::core::restore`]).
//!
//! The record is the file `replaced` in the data directory. Only its existence matters, and its text is just for the
//! operator, so a crash or a full disk during the write cannot undo it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rsm::NodeSettings;

use crate::core::restore::other_clusters::{Answer, StartingMember};
use crate::shell::probe::ask_all;

const FILE: &str = "replaced";

/// Returns a one-line message for the operator if this member must not start because of another cluster.
pub(crate) async fn other_cluster(node: &NodeSettings) -> Option<String> {
    let dir = &node.data_dir;
    if let Some(line) = recorded_message(dir) {
        return Some(line);
    }

    // A member without a stored view does not belong to a cluster yet.
    let own = rsm::stored_view(dir)?;
    let configured = node.members.iter().map(|(member, endpoint, _)| (*member, endpoint.to_string())).collect();
    let starter = StartingMember { member: node.member, name: &node.cluster, view: &own, configured };
    let addresses = starter.addresses().into_iter().filter_map(|address| address.parse().ok()).collect();
    // An ordinary restart does not wait for a host that is down to answer.
    let is_enough = |answer: &Answer| answer.serves_in(own.cluster);
    let answers = ask_all(addresses, node.tls.as_ref(), is_enough).await;
    let other = starter.blocking_answer(&answers)?;

    // The record keeps this member stopped even if the other cluster does not answer at a later start.
    let finding = format!("cluster {} is active at {}", other.cluster, other.address);
    if starter.is_replaced_by(other)
        && let Err(error) = record(dir, &finding)
    {
        tracing::error!(%error, "cannot record that another cluster has replaced this one; stop this member, because \
             it could otherwise grant the same locks as that cluster");
    }
    if let Some(line) = recorded_message(dir) {
        return Some(line);
    }

    // Without a record, the other cluster may be a mistake or a drill, which must not cost this member its data.
    let drill_advice = if starter.is_current(&other.address) {
        ""
    } else {
        "; that address may belong to a retired host, so if a restore drill is running there, stop the drill"
    };
    Some(format!(
        "another cluster could grant the same locks as the one in {} ({finding}). Keep that directory, and run \
         'lockctl status' to see which cluster is the right one. If the other cluster was restored by mistake and \
         is still waiting for members, stop its members{drill_advice}",
        dir.display()
    ))
}

/// Returns a one-line message for the operator if a restore must not continue the cluster in this directory.
pub(crate) fn against_restore(dir: &Path) -> Option<String> {
    let finding = read_record(dir)?;
    Some(format!(
        "{} belongs to a cluster that another one has replaced ({finding}), so it lacks that cluster's marks and \
         reservations; restore from the other cluster's directory or backup file. If the other cluster was a \
         mistake, or none of its data is left, delete {} and repeat the command",
        dir.display(),
        dir.join(FILE).display()
    ))
}

fn record(dir: &Path, finding: &str) -> io::Result<()> {
    let mut file = File::create(dir.join(FILE))?;
    File::open(dir)?.sync_all()?;
    writeln!(file, "{finding}")?;
    file.sync_all()
}

/// The message for the operator if the directory has a record.
fn recorded_message(dir: &Path) -> Option<String> {
    let finding = read_record(dir)?;
    Some(format!(
        "this member stays stopped, because it detected another cluster that could grant the same locks \
         ({finding}). If a restore has replaced this member's cluster, stop this member and start it with an empty \
         data directory. If the other cluster was created by mistake, stop all its members, wait until its leases \
         have expired, and delete {} (this member's data is not affected)",
        dir.join(FILE).display()
    ))
}

/// The text of the record, on one line. `None` if the directory has no record.
fn read_record(dir: &Path) -> Option<String> {
    let path = dir.join(FILE);
    path.exists().then(|| fs::read_to_string(&path).unwrap_or_default().trim().replace('\n', " "))
}
