//! `yfs status`: the store's members and all mounts.

use std::process::ExitCode;

use serde_json::json;

use super::PROGRAM;
use super::flags::StatusFlags;
use crate::client::copies::Copies;
use crate::client::member::Report;
use crate::model::limits::SPACE_BYTES;
use crate::model::service::MountStatus;

pub(super) async fn run(flags: StatusFlags) -> ExitCode {
    let (endpoints, tls) = match flags.access.store() {
        Ok(store) => store,
        Err(line) => return PROGRAM.complain(&line),
    };
    // The store may have members that were not named.
    let copies = Copies::new(&endpoints, tls);
    let answers = copies.reports().await;
    let (mut members, mut silent) = (Vec::new(), Vec::new());
    for (endpoint, answer) in answers {
        match answer {
            Ok(status) => members.push((endpoint.to_string(), status)),
            Err(problem) => silent.push(format!("member at {endpoint}: does not answer ({problem})\n")),
        }
    }
    // The primary knows everything that the others know.
    let Some((_, (newest, details))) =
        members.iter().max_by_key(|(_, (status, _))| (status.is_primary, status.is_serving))
    else {
        if !flags.json {
            PROGRAM.print(&silent.concat());
        }
        return PROGRAM.complain("no member of the store answered");
    };
    let upgraded = details.as_ref().filter(|details| details.id.is_some());
    let bucket = upgraded.and_then(|details| Some(&details.bucket.as_ref()?.address));
    let totals = details.as_ref().map(|details| details.totals);
    if flags.json {
        let member = |(endpoint, (status, details)): &(String, Report)| {
            json!({ "id": status.member, "endpoint": endpoint, "primary": status.is_primary, "serving": status.is_serving,
                    "missing_extents": status.missing_extents, "free_bytes": status.free_bytes,
                    "database_bytes": details.as_ref().map(|details| details.database_bytes),
                    "database_copied_bytes": details.as_ref().and_then(|details| details.copied_bytes) })
        };
        let mount = |mount: &MountStatus| {
            let place = &mount.place;
            json!({ "directory": place.directory, "host": place.host, "pid": place.pid, "session": mount.session })
        };
        let status = json!({
            "members": members.iter().map(member).collect::<Vec<_>>(),
            "mounts": newest.mounts.iter().map(mount).collect::<Vec<_>>(),
            "format": if upgraded.is_some() { 2 } else { 1 },
            "bucket": bucket.map(|bucket| json!({ "name": bucket.name, "prefix": bucket.prefix, "endpoint": bucket.endpoint, "region": bucket.region })),
            "space": {
                "memory_used_bytes": newest.used.memory,
                "memory_total_bytes": SPACE_BYTES,
                "disk_used_bytes": newest.used.disk,
                "files": totals.map(|totals| totals.inodes),
                "extent_bytes": totals.map(|totals| totals.extent_bytes),
                "extent_used_bytes": totals.map(|totals| totals.used_bytes),
            },
        });
        PROGRAM.print(&format!("{status}\n"));
        return ExitCode::SUCCESS;
    }
    for (endpoint, (status, details)) in &members {
        let role = match (status.is_primary, status.is_serving) {
            (true, _) => "primary",
            (false, true) => "backup",
            (false, false) => "not serving",
        };
        let missing = match status.missing_extents {
            _ if let Some(bytes) = details.as_ref().and_then(|details| details.copied_bytes) => {
                format!(", copies the database and then extents from the others ({} MiB so far)", bytes >> 20)
            }
            Some(0) => String::new(),
            Some(missing) => format!(", copies {missing} extents from the others"),
            None => ", has not compared its extents yet".into(),
        };
        let free = status.free_bytes >> 30;
        PROGRAM.print(&format!("member {} at {endpoint}: {role}, {free} GiB free{missing}\n", status.member));
    }
    PROGRAM.print(&silent.concat());
    if !newest.is_primary {
        PROGRAM.print("no primary serves: all operations that change or read the store wait\n");
    }
    for mount in &newest.mounts {
        PROGRAM.print(&format!("mounted at {}\n", mount.place));
    }
    if let Some(bucket) = bucket {
        PROGRAM.print(&format!("new data of large files goes to {bucket}\n"));
    }
    if let Some(details) = upgraded {
        let totals = details.totals;
        PROGRAM.print(&format!(
            "{} files; names and small files: {} MiB in a database of {} MiB; large files: {} MiB in extents of {} MiB\n",
            totals.inodes,
            totals.object_bytes >> 20,
            details.database_bytes >> 20,
            totals.used_bytes >> 20,
            totals.extent_bytes >> 20
        ));
        return ExitCode::SUCCESS;
    }
    let (memory, disk) = (newest.used.memory >> 20, newest.used.disk >> 20);
    PROGRAM.print(&format!(
        "names and small files: {memory} of {} MiB in memory; large files: {disk} MiB on disk\n",
        SPACE_BYTES >> 20
    ));
    PROGRAM.print("'yfs upgrade' removes the limit of the memory\n");
    ExitCode::SUCCESS
}
