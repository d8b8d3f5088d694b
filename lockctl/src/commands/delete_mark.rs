//! `lockctl delete-mark`: deletes one job's mark, or all marks with a prefix.
//!
//! A scheduled job's *mark* records the latest period that counts as done, in which the job will not start again. Once
//! the mark is deleted, the job can run again in that period.

use std::time::{Duration, Instant};

use lock_client::LockName;
use serde_json::json;

use crate::cluster::change::Change;
use crate::cluster::session::operator;
use crate::commands::marks::{MarkJson, describe};
use crate::options::arguments::Common;
use crate::options::operating::DeleteMark;
use crate::options::usage::wildcard_hint_for;
use crate::output::failure::{Failure, exit};
use crate::output::text::{count, quoted, shell_argument};
use crate::output::{layout, print, print_json, say};

/// Interval between progress reports during a long deletion.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// `lockctl delete-mark`.
pub(crate) async fn delete(options: &DeleteMark, common: &Common) -> Result<u8, Failure> {
    match (&options.name, &options.prefix) {
        (Some(name), _) => delete_one(name, common).await?,
        (None, Some(prefix)) => delete_all(prefix, common).await?,
        (None, None) => unreachable!("the parser requires one of them"),
    }
    Ok(exit::OK)
}

async fn delete_one(name: &LockName, common: &Common) -> Result<(), Failure> {
    let client = operator(common).await?;
    let change = deletion(&format!("the mark of {}", quoted(name.as_str())), name.as_str());
    let Some(mark) = change.make(client.delete_mark(name.as_str())).await? else {
        let line = format!(
            "job {} has no mark (record of its last run) to delete; run 'lockctl marks' to list the jobs that have one",
            quoted(name.as_str())
        );
        return Err(Failure::new(exit::NOT_HELD, line));
    };
    if common.json {
        print_json(&MarkJson::from(&mark))
    } else {
        print(&layout(false).wrap(&format!("deleted the {}", describe(&mark))))
    }
}

/// Deletes the marks with this prefix, one batch per request, and prints how many there were. Fails if there are none.
async fn delete_all(prefix: &str, common: &Common) -> Result<(), Failure> {
    let client = operator(common).await?;
    let change = deletion(&format!("marks with the prefix {}", quoted(prefix)), prefix);
    let mut deleted = 0;
    let mut after = None;
    let mut reported = Instant::now();
    loop {
        let step = change.make(client.delete_marks(prefix, after)).await;
        // An error does not undo the earlier batches, so report their count first.
        if deleted > 0 && (step.is_err() || reported.elapsed() >= PROGRESS_INTERVAL) {
            say(&format!("deleted {} so far", count(deleted, "mark")));
            reported = Instant::now();
        }
        let step = step?;
        deleted += step.count;
        after = step.next;
        if after.is_none() {
            break;
        }
    }

    if deleted == 0 {
        // For a leading wildcard, the hint would suggest the empty prefix, which this command rejects.
        let hint = if prefix.starts_with(['*', '?']) { None } else { wildcard_hint_for("mark", prefix) };
        let line = hint.unwrap_or_else(|| {
            format!("no marks found with the prefix {}; run 'lockctl marks' to list all marks", quoted(prefix))
        });
        return Err(change.not_found(&line));
    }
    if common.json {
        print_json(&json!({ "prefix": prefix, "deleted": deleted }))
    } else {
        print(&format!("deleted {} with the prefix {}\n", count(deleted, "mark"), quoted(prefix)))
    }
}

fn deletion(marks: &str, prefix: &str) -> Change {
    Change::new(format!("the deletion of {marks}"), format!("lockctl marks {}", shell_argument(prefix)))
}
