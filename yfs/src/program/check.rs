//! `yfs check`: checks the whole file system.

use std::process::ExitCode;

use super::PROGRAM;
use super::flags::AccessFlags;
use super::progress::Progress;
use crate::client::primary::StoreError;
use crate::client::reader::Reader;
use crate::store::state::check::Checker;

pub(super) async fn run(flags: AccessFlags) -> ExitCode {
    match check(flags).await {
        Ok(problems) if problems.is_empty() => {
            PROGRAM.print("no errors\n");
            ExitCode::SUCCESS
        }
        Ok(problems) => {
            PROGRAM.print(&(problems.join("\n") + "\n"));
            ExitCode::from(rsm_service::EXIT_FAULT)
        }
        Err(line) => PROGRAM.complain(&line),
    }
}

/// Returns one line for each problem.
async fn check(flags: AccessFlags) -> Result<Vec<String>, String> {
    let store = flags.client()?;
    let reader = match store.read_state().await {
        Err(StoreError::OldRelease) => return store.check().await.map_err(|error| error.to_string()),
        reader => reader.map_err(|error| error.to_string())?,
    };
    let checked = check_rows(&reader).await;
    reader.end().await;
    Ok(checked?.finish())
}

async fn check_rows(reader: &Reader) -> Result<Checker, String> {
    let (mut checker, mut progress) = (Checker::default(), Progress::new("rows checked", None));
    loop {
        let page = reader.next_page().await?;
        progress.add(page.rows.len() as u64);
        for (key, value) in page.rows {
            checker.add(&key, &value.unwrap_or_default());
        }
        if page.is_last {
            return Ok(checker);
        }
    }
}
