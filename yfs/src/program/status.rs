//! `yfs status`: shows the store's members and all mounts.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::PROGRAM;
use super::flags::StatusFlags;
use crate::client::copies::Copies;
use crate::client::member::Report;
use crate::model::limits::SPACE_BYTES;
use crate::model::service::{Details, MountStatus, StoreStatus};
use crate::plural::count_with_noun;

/// Queries all members for their status, and prints it as text or JSON. Fails if no member responds.
pub(super) async fn run(flags: StatusFlags) -> ExitCode {
    let (endpoints, tls) = match flags.access.store() {
        Ok(store) => store,
        Err(line) => return PROGRAM.complain(&line),
    };

    // The store may have members besides those that were specified.
    let copies = Copies::new(&endpoints, tls);
    let answers = copies.reports().await;
    let mut members = Vec::new();
    let mut silent = Vec::new();
    for (endpoint, answer) in answers {
        match answer {
            Ok(status) => members.push((endpoint.to_string(), status)),
            Err(problem) => silent.push(format!("member at {endpoint}: not responding ({problem})\n")),
        }
    }

    // The primary knows everything that the others know.
    let best_informed = members.iter().max_by_key(|(_, (status, _))| (status.is_primary, status.is_serving));
    let Some((_, newest)) = best_informed else {
        if !flags.json {
            PROGRAM.announce(&silent.concat());
        }
        return PROGRAM.complain(
            "cannot reach any member of the store; check that the members are running, and check --store and the TLS \
             flags",
        );
    };

    if flags.json {
        return PROGRAM.print(&format!("{}\n", store_json(&members, newest)));
    }
    let mut lines: Vec<String> = members.iter().map(|(endpoint, report)| member_line(endpoint, report)).collect();
    lines.extend(silent);
    lines.extend(file_system_lines(newest));
    PROGRAM.print(&lines.concat())
}

/// Builds a JSON object with the members that responded, and the file system as reported by `newest`.
fn store_json(members: &[(String, Report)], newest: &Report) -> Value {
    let (status, details) = newest;
    let upgraded = details_if_upgraded(newest);
    let bucket = upgraded.and_then(|details| details.bucket.as_ref()).map(|used| {
        let bucket = &used.address;
        json!({ "name": bucket.name, "prefix": bucket.prefix, "endpoint": bucket.endpoint, "region": bucket.region })
    });
    // A member that is shutting down reports no details, in which case the totals are null.
    let totals = details.as_ref().map(|details| details.totals);

    json!({
        "members": members.iter().map(member_json).collect::<Vec<_>>(),
        "mounts": status.mounts.iter().map(mount_json).collect::<Vec<_>>(),
        "format": if upgraded.is_some() { 2 } else { 1 },
        "bucket": bucket,
        "space": {
            "memory_used_bytes": status.used.memory_bytes,
            "memory_total_bytes": SPACE_BYTES,
            "disk_used_bytes": status.used.disk_bytes,
            "files": totals.map(|totals| totals.inodes),
            "extent_bytes": totals.map(|totals| totals.extent_bytes),
            "extent_used_bytes": totals.map(|totals| totals.used_bytes),
        },
    })
}

fn member_json((endpoint, (status, details)): &(String, Report)) -> Value {
    json!({
        "id": status.member,
        "endpoint": endpoint,
        "primary": status.is_primary,
        "serving": status.is_serving,
        "missing_extents": status.missing_extents,
        "free_bytes": status.free_bytes,
        "database_bytes": details.as_ref().map(|details| details.database_bytes),
        "database_copied_bytes": details.as_ref().and_then(|details| details.copied_bytes),
    })
}

fn mount_json(mount: &MountStatus) -> Value {
    let place = &mount.place;
    json!({ "directory": place.directory, "host": place.host, "pid": place.pid, "session": mount.session })
}

/// Formats a line with a member's role, its free space, and what it still has to copy.
fn member_line(endpoint: &str, (status, details): &Report) -> String {
    let role = if status.is_primary {
        "primary"
    } else if status.is_serving {
        "backup"
    } else {
        "not serving"
    };
    let missing = if let Some(details) = details
        && let Some(bytes) = details.copied_bytes
    {
        format!(", copying the database from another member ({} MiB so far)", bytes >> 20)
    } else {
        match status.missing_extents {
            Some(0) => String::new(),
            Some(missing) => format!(", copying {} from other members", count_with_noun(missing, "extent")),
            None => ", has not checked for missing extents yet".into(),
        }
    };
    let free_gib = status.free_bytes >> 30;
    format!("member {} at {endpoint}: {role}, {free_gib} GiB free{missing}\n", status.member)
}

/// Describes the mounts and the used space. `newest` is the primary's report, if there is an active primary.
fn file_system_lines(newest: &Report) -> Vec<String> {
    let (status, _) = newest;
    let mut lines = Vec::new();
    if !status.is_primary {
        lines.push(
            "no active primary: reads and writes are blocked until a majority of the members can reach each other\n"
                .into(),
        );
    }
    for mount in &status.mounts {
        lines.push(format!("mounted at {}\n", mount.place));
    }
    match details_if_upgraded(newest) {
        Some(details) => {
            if let Some(bucket) = &details.bucket {
                lines.push(format!("new data in large files is stored in {}\n", bucket.address));
            }
            lines.push(space_with_database(details));
        }
        None => {
            lines.push(space_without_database(status));
            lines.push("run 'yfs upgrade' to remove the memory limit\n".into());
        }
    }
    lines
}

fn space_with_database(details: &Details) -> String {
    let totals = details.totals;
    format!(
        "{}; metadata and small files: {} MiB (database: {} MiB); large files: {} MiB (extents: {} MiB)\n",
        count_with_noun(totals.inodes, "file"),
        totals.object_bytes >> 20,
        details.database_bytes >> 20,
        totals.used_bytes >> 20,
        totals.extent_bytes >> 20
    )
}

fn space_without_database(status: &StoreStatus) -> String {
    let memory = status.used.memory_bytes >> 20;
    let disk = status.used.disk_bytes >> 20;
    format!(
        "metadata and small files: {memory} of {} MiB in memory; large files: {disk} MiB on disk\n",
        SPACE_BYTES >> 20
    )
}

/// A report's details, if the store has a database (format 2). Only such a store has an id.
fn details_if_upgraded((_, details): &Report) -> Option<&Details> {
    details.as_ref().filter(|details| details.id.is_some())
}
