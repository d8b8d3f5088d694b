//! `yfs status`: the store's members and all mounts.

use std::process::ExitCode;

use futures::future::join_all;
use serde_json::json;

use super::PROGRAM;
use super::flags::StatusFlags;
use crate::client::member::status_of;
use crate::model::limits::SPACE_BYTES;
use crate::model::service::{MountStatus, StoreStatus};

pub(super) async fn run(flags: StatusFlags) -> ExitCode {
    let (endpoints, tls) = match flags.access.store() {
        Ok(store) => store,
        Err(line) => return PROGRAM.complain(&line),
    };
    let (mut members, mut silent) = (Vec::new(), Vec::new());
    let answers = join_all(endpoints.iter().map(|endpoint| status_of(endpoint, tls.as_ref()))).await;
    for (endpoint, answer) in endpoints.iter().zip(answers) {
        match answer {
            Ok(status) => members.push((endpoint.to_string(), status)),
            Err(problem) => silent.push(format!("member at {endpoint}: does not answer ({problem})\n")),
        }
    }
    // The primary knows everything that the others know.
    let Some((_, newest)) = members.iter().max_by_key(|(_, status)| (status.is_primary, status.is_serving)) else {
        if !flags.json {
            PROGRAM.print(&silent.concat());
        }
        return PROGRAM.complain("no member of the store answered");
    };
    if flags.json {
        let member = |(endpoint, status): &(String, StoreStatus)| {
            json!({ "id": status.member, "endpoint": endpoint, "primary": status.is_primary, "serving": status.is_serving,
                    "missing_extents": status.missing_extents, "free_bytes": status.free_bytes })
        };
        let mount = |mount: &MountStatus| {
            let place = &mount.place;
            json!({ "directory": place.directory, "host": place.host, "pid": place.pid, "session": mount.session })
        };
        let status = json!({
            "members": members.iter().map(member).collect::<Vec<_>>(),
            "mounts": newest.mounts.iter().map(mount).collect::<Vec<_>>(),
            "space": {
                "memory_used_bytes": newest.used.memory,
                "memory_total_bytes": SPACE_BYTES,
                "disk_used_bytes": newest.used.disk,
            },
        });
        PROGRAM.print(&format!("{status}\n"));
        return ExitCode::SUCCESS;
    }
    for (endpoint, status) in &members {
        let role = match (status.is_primary, status.is_serving) {
            (true, _) => "primary",
            (false, true) => "backup",
            (false, false) => "not serving",
        };
        let missing = match status.missing_extents {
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
    let (memory, disk) = (newest.used.memory >> 20, newest.used.disk >> 20);
    PROGRAM.print(&format!(
        "names and small files: {memory} of {} MiB in memory; large files: {disk} MiB on disk\n",
        SPACE_BYTES >> 20
    ));
    ExitCode::SUCCESS
}
