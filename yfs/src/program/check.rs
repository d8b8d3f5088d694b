//! `yfs check`: checks the whole file system.
//!
//! Rows are the keys and values in the store's database. An extent is an immutable sequence of a file's blocks, stored
//! on the members or in an object storage bucket. `store` is the client for the primary, and `copies` is the client for
//! all members and their extents.

use std::collections::BTreeSet;
use std::process::ExitCode;

use bytes::Bytes;
use futures::StreamExt;
use wire::Tls;

use super::PROGRAM;
use super::flags::CheckFlags;
use super::progress::Progress;
use crate::client::bucket::{Bucket, ReadError};
use crate::client::copies::Copies;
use crate::client::member::Member;
use crate::client::primary::{Extents, StoreClient};
use crate::client::reader::Reader;
use crate::model::change::{Command, ExtentId};
use crate::model::inode::Ino;
use crate::model::limits::{OPERATION_TIMEOUT, VERIFIED_MAX};
use crate::model::service::Marker;
use crate::plural::count_with_noun;
use crate::store::sole_writer::{SHARED_OBJECT, shared_directory_message};
use crate::store::state::check::{Checker, PROBLEMS_MAX};

/// Maximum number of extents in one query to the primary.
const EXTENTS_PER_QUERY_MAX: usize = 10_000;

pub(super) async fn run(flags: CheckFlags) -> ExitCode {
    let mut skipped = BTreeSet::new();
    let mut lines = match Box::pin(check(flags, &mut skipped)).await {
        Ok(problems) => problems,
        Err(line) => return PROGRAM.complain(&line),
    };
    let is_intact = lines.is_empty();
    for line in &skipped {
        PROGRAM.warn(line);
    }
    match (is_intact, skipped.is_empty()) {
        (true, true) => lines.push("no errors".into()),
        (true, false) => lines.push("no errors found, but not all members were checked".into()),
        (false, false) => lines.push("not all members were checked".into()),
        (false, true) => {}
    }
    let printed = PROGRAM.print(&(lines.join("\n") + "\n"));
    if is_intact { printed } else { ExitCode::from(rsm_service::EXIT_FAULT) }
}

/// Returns one line per problem, and adds a line to `skipped` for each part of a member that was not checked.
async fn check(flags: CheckFlags, skipped: &mut BTreeSet<String>) -> Result<Vec<String>, String> {
    let store = flags.access.client()?;
    let reader = store.read_state(Extents::Unpinned).await.map_err(|error| error.to_string())?;
    let checker = check_rows(reader).await?;
    let mut lost = Vec::new();
    if flags.data {
        let (endpoints, tls) = flags.access.store()?;
        let copies = Copies::new(&endpoints, tls.clone());
        copies.wait_for_details(&store).await?;
        copies.use_bucket(flags.credentials.read()?.as_ref())?;
        let (objects, files): (Vec<_>, Vec<_>) =
            checker.extents().into_iter().partition(|(extent, _)| copies.bucket_of(*extent).is_some());
        lost = check_data(&store, &copies, &files, skipped).await?;
        if let Some(bucket) = copies.bucket() {
            lost.extend(check_objects(&store, &bucket, &objects).await?);
        }
        lost.extend(check_databases(&copies, tls.as_ref(), skipped).await);
    }
    Ok([checker.finish(), lost].concat())
}

/// Asks all members to read their copies of the extents. Returns one line for each extent that has no good copy.
///
/// Adds a line to `skipped` for each member that does not respond, and fails if none does. A bad copy only causes a
/// warning if there is also a good one, because the members will repair it.
async fn check_data(
    store: &StoreClient,
    copies: &Copies,
    extents: &[(ExtentId, Ino)],
    skipped: &mut BTreeSet<String>,
) -> Result<Vec<String>, String> {
    let mut progress = Progress::new("extents checked", Some(extents.len() as u64));
    let mut problems = Vec::new();
    let mut silent = BTreeSet::new();
    let mut bad_copies = 0;
    for batch in extents.chunks(VERIFIED_MAX) {
        let ids: Vec<ExtentId> = batch.iter().map(|(extent, _)| *extent).collect();
        // Each member returns one flag per extent, which says whether its copy is good.
        let mut answers: Vec<Vec<bool>> = Vec::new();
        for answer in copies.verify(&ids).await {
            match answer {
                Ok(flags) => answers.push(flags),
                Err(problem) => {
                    silent.insert(problem);
                }
            }
        }
        if answers.is_empty() {
            return Err(format!(
                "cannot check the data, because no member responded ({}); run 'yfs status' to check the members",
                Vec::from_iter(silent).join("; ")
            ));
        }

        // Files may have changed since the rows were read. A missing extent is not a problem if no file needs it.
        let are_all_good = answers.iter().flatten().all(|is_good| *is_good);
        let unneeded = if are_all_good { Vec::new() } else { unneeded(store, &ids).await? };
        for (index, (extent, ino)) in batch.iter().enumerate() {
            if unneeded.contains(extent) {
                continue;
            }
            let good_copies = answers.iter().filter(|flags| flags.get(index) == Some(&true)).count();
            if good_copies > 0 {
                bad_copies += answers.len() - good_copies;
            } else if problems.len() < PROBLEMS_MAX {
                problems.push(format!("inode {ino}: no good copy of extent {extent} was found"));
            }
        }
        progress.add(batch.len() as u64);
    }
    // This erases the progress line before a warning is printed.
    drop(progress);

    skipped.extend(silent.iter().map(|problem| {
        format!(
            "cannot check the file data on one member ({problem}); run 'yfs check --data' again when that member is \
             available"
        )
    }));
    if bad_copies > 0 {
        let copies = count_with_noun(bad_copies, "missing or damaged extent replica");
        PROGRAM.warn(&format!("found {copies}; the members will repair this automatically"));
    }
    Ok(problems)
}

/// Returns one line for each extent that is missing or damaged in the bucket.
async fn check_objects(
    store: &StoreClient,
    bucket: &Bucket,
    extents: &[(ExtentId, Ino)],
) -> Result<Vec<String>, String> {
    bucket.check().await?;
    if bucket.read_small_object(SHARED_OBJECT).await?.is_some() {
        PROGRAM.warn(&shared_directory_message(bucket));
    }
    let mut problems = Vec::new();
    let mut progress = Progress::new("objects checked", Some(extents.len() as u64));
    let reads = extents.iter().map(async |(extent, ino)| (ino, bucket.get(*extent, 0, u32::MAX).await.err()));
    let mut reads = futures::stream::iter(reads).buffered(VERIFIED_MAX);
    while let Some((ino, error)) = reads.next().await
        && problems.len() < PROBLEMS_MAX
    {
        match error {
            Some(ReadError::Failed(line)) => return Err(line),
            Some(lost @ ReadError::Lost(extent)) => {
                let is_needed = unneeded(store, &[extent]).await?.is_empty();
                problems.extend(is_needed.then(|| format!("inode {ino}: {lost}")));
            }
            None => {}
        }
        progress.add(1);
    }
    Ok(problems)
}

/// Asks the backup members to read their databases. Returns one line for each that fails.
async fn check_databases(copies: &Copies, tls: Option<&Tls>, skipped: &mut BTreeSet<String>) -> Vec<String> {
    let (Some(id), mut problems) = (copies.details().id, Vec::new()) else { return Vec::new() };
    for (endpoint, report) in copies.reports().await {
        if report.as_ref().is_ok_and(|(status, _)| status.is_primary) {
            continue;
        }
        let open = async {
            report?;
            let member = Member::dial(&endpoint, tls, OPERATION_TIMEOUT).await.map_err(|error| error.to_string())?;
            Reader::of_checkpoints(member, Marker { id, op: 0 }).await
        };
        match open.await {
            Ok(reader) => problems.extend(read_rows(reader, |_, _| {}).await.err()),
            Err(line) => drop(skipped.insert(format!(
                "cannot check the database on the member at {endpoint} ({line}); \
                 run 'yfs check --data' again when that member is available"
            ))),
        }
    }
    problems
}

/// Returns those of the given extents that the primary no longer needs.
pub(super) async fn unneeded(store: &StoreClient, extents: &[ExtentId]) -> Result<Vec<ExtentId>, String> {
    let mut unneeded = Vec::new();
    for some in extents.chunks(EXTENTS_PER_QUERY_MAX) {
        // This command locates the primary. A backup member would answer from an older state.
        store.execute(&Command::NOTHING).await.map_err(|error| error.to_string())?;
        unneeded.extend(store.unneeded(some).await.map_err(|error| error.to_string())?);
    }
    Ok(unneeded)
}

pub(super) async fn check_rows(reader: Reader) -> Result<Checker, String> {
    let mut checker = Checker::default();
    read_rows(reader, |key, value| checker.add(key, value)).await?;
    Ok(checker)
}

async fn read_rows(reader: Reader, mut visit: impl FnMut(&Bytes, &[u8])) -> Result<(), String> {
    let mut progress = Progress::new("rows checked", None);
    loop {
        let hint = |line| format!("{line}; if this keeps happening, check that member's log for database errors");
        let page = reader.next_page().await.map_err(hint)?;
        progress.add(page.rows.len() as u64);
        for (key, value) in &page.rows {
            visit(key, value.as_deref().unwrap_or_default());
        }
        if page.is_last {
            reader.end().await;
            return Ok(());
        }
    }
}
