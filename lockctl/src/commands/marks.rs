//! `lockctl marks` and `lockctl delete-mark`: the latest runs of the jobs of `run --once-per`.

use lock_client::{FencingToken, LockName, Mark, SessionId};
use serde::Serialize;

use crate::cluster::session::ask;
use crate::options::arguments::Common;
use crate::options::usage::wildcard_hint_for;
use crate::output::failure::{Failure, exit};
use crate::output::table::{Align, Table};
use crate::output::text::{client_on_host, lock_name, process, quoted, utc};
use crate::output::{layout, print, print_json, say};

/// A mark in JSON output. The keys are promised to programs.
#[derive(Debug, Serialize)]
pub(crate) struct MarkJson<'a> {
    name: &'a LockName,
    from_ms: u64,
    until_ms: u64,
    started_ms: u64,
    session: SessionId,
    client: &'a str,
    host: &'a str,
    pid: u32,
    token: FencingToken,
}

impl<'a> From<&'a Mark> for MarkJson<'a> {
    fn from(mark: &'a Mark) -> Self {
        let &Mark { ref name, period, started_ms, session, ref client, ref host, pid, token } = mark;
        let (from_ms, until_ms) = (period.from_ms(), period.until_ms());
        MarkJson { name, from_ms, until_ms, started_ms, session, client, host, pid, token }
    }
}

/// `lockctl marks`.
pub(crate) async fn list(prefix: &str, is_wide: bool, common: &Common) -> Result<u8, Failure> {
    let marks = ask(common, async |client| client.marks(prefix).await).await?;
    wildcard_hint_for("mark", prefix).filter(|_| marks.is_empty()).iter().for_each(|hint| say(hint));
    match common.json {
        true => print_json(&marks.iter().map(MarkJson::from).collect::<Vec<_>>())?,
        false => print(&table(&marks, is_wide).render(layout(is_wide)))?,
    }
    Ok(exit::OK)
}

fn table(marks: &[Mark], is_wide: bool) -> Table {
    use Align::{Left, Right};
    // Columns that are aligned to the right are never cut.
    let all = [
        ("NAME", Left),
        ("STARTED", Right),
        ("DONE-UNTIL", Right),
        ("BY", Left),
        ("PID", Right),
        ("SESSION", Right),
        ("TOKEN", Right),
    ];
    let columns = if is_wide { &all[..] } else { &all[..4] };
    let mut table = Table::new(columns);
    for mark in marks {
        let cells = [
            lock_name(mark.name.as_str()),
            utc(mark.started_ms),
            utc(mark.period.until_ms()),
            client_on_host(&mark.client, &mark.host),
            mark.pid.to_string(),
            mark.session.to_string(),
            mark.token.to_string(),
        ];
        table.row(cells.into_iter().take(columns.len()));
    }
    table
}

/// `lockctl delete-mark`.
pub(crate) async fn delete(name: &LockName, common: &Common) -> Result<u8, Failure> {
    let Some(mark) = ask(common, async |client| client.delete_mark(name.as_str()).await).await? else {
        let line = format!("{} has no mark; 'lockctl marks' lists all marks", quoted(name.as_str()));
        return Err(Failure::new(exit::NOT_HELD, line));
    };
    match common.json {
        true => print_json(&MarkJson::from(&mark))?,
        false => print(&layout(false).wrap(&format!("deleted the {}", describe(&mark))))?,
    }
    Ok(exit::OK)
}

/// "mark of report: started at ... by ..., done until ...".
pub(super) fn describe(mark: &Mark) -> String {
    let (name, who) = (lock_name(mark.name.as_str()), process(&mark.client, &mark.host, mark.pid));
    format!("mark of {name}: started at {} by {who}, done until {}", utc(mark.started_ms), utc(mark.period.until_ms()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_pages::examples::mark;
    use crate::output::table::Layout;

    #[test]
    fn a_mark_is_one_line_or_one_object_with_the_promised_keys() {
        let text = table(&[mark("a b")], false).render(Layout::default());
        assert_eq!(text.lines().nth(1), Some("'a b'  1970-01-01T01:00:02Z  1970-01-01T02:00:00Z  cron on db1"));
        assert_eq!(
            serde_json::to_string(&MarkJson::from(&mark("a"))).expect("plain data"),
            concat!(
                r#"{"name":"a","from_ms":3600000,"until_ms":7200000,"started_ms":3602000,"session":3,"client":"cron","#,
                r#""host":"db1","pid":42,"token":17}"#
            )
        );
    }
}
