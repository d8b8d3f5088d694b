//! `lockctl history`: who held a lock, who waited for it, and how jobs ended.

use std::collections::BTreeSet;
use std::time::Instant;

use clap::builder::styling::Style;
use futures::future::try_join_all;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_client::history::{self, Ended, History, HistoryError, HistoryQuery, Kind, Order, Outage, Record};
use lock_client::reservation::{RESERVED_BY, Reservation};
use lock_client::{ClientIdentity, Mode};

use crate::cluster::observer::gather;
use crate::cluster::session::ask;
use crate::cluster::unreachable::no_primary_failure;
use crate::options::arguments::Common;
use crate::options::history::Options;
use crate::options::usage::wildcard_hint_for;
use crate::output::failure::{Failure, exit};
use crate::output::reservation::summary_line;
use crate::output::table::{Align, BAD, Layout, Table, WARNING};
use crate::output::text::{age, client_on_host, lock_name, one_line, process, quoted, readable_ms};
use crate::output::{layout, print, print_json, say};

/// Number of table columns when all are shown.
const COLUMN_COUNT: usize = 10;

/// `lockctl history`: asks the members for the records in a time span, and prints them.
pub(crate) async fn show(options: &Options, common: &Common) -> Result<u8, Failure> {
    if options.exact {
        lock_client::LockName::new(&options.prefix).map_err(Failure::usage)?;
    }
    let zone = TimeZone::system();
    let now = Timestamp::now().to_zoned_datetime(zone.clone());
    let (since_ms, until_ms) =
        lock_http::time_span(options.since.as_deref(), options.until.as_deref(), &now).map_err(Failure::usage)?;
    let order = if options.longest_waits { Order::LongestWaits } else { Order::Latest };
    let prefix = options.prefix.clone();
    let exact = options.exact;
    let limit = options.limit;
    let query = HistoryQuery { prefix, exact, since_ms, until_ms, order, limit };
    let history = match history::read(&common.endpoints, common.tls.as_ref(), &query).await {
        Ok(history) => history,
        Err(HistoryError::Denied(line)) => return Err(Failure::new(exit::DENIED, line)),
        Err(HistoryError::Unsupported(line)) => return Err(Failure::new(exit::UNAVAILABLE, line)),
        Err(HistoryError::Unavailable(line)) => return Err(unavailable(&line, common).await),
    };

    for line in &history.unanswered {
        say(&one_line(&format!("some records may be missing, because a member did not return its history: {line}")));
    }
    if history.records.is_empty()
        && let Some(hint) = wildcard_hint_for("lock", &options.prefix)
    {
        say(&hint);
    }

    if common.json {
        print_json(&history)?;
    } else {
        let layout = layout(options.wide);
        print(&Report { history: &history, options, zone }.render(layout))?;
        // A reservation holds a lock for a named holder, without a process. Each one that still exists gets a line with
        // details that are not in the table, such as its remaining time.
        let reserved = existing_reservations(&history, common).await;
        print(&reserved.iter().map(|reservation| layout.wrap(&summary_line(reservation))).collect::<String>())?;
    }
    Ok(exit::OK)
}

/// The reservations in the records that still exist. The history does not need a primary, so failures are ignored.
async fn existing_reservations(history: &History, common: &Common) -> Vec<Reservation> {
    let names = |is_wanted: fn(&&Record) -> bool| -> BTreeSet<_> {
        history.records.iter().filter(is_wanted).map(|record| record.resource.name()).collect()
    };
    let ongoing = names(|record| record.outcome == Ended::Ongoing);
    let reserved = names(|record| record.identity.client.starts_with(RESERVED_BY));
    let names: Vec<_> = ongoing.intersection(&reserved).copied().collect();
    if names.is_empty() {
        return Vec::new();
    }
    let found = ask(common, async |client| try_join_all(names.iter().map(|name| client.reservations_of(name))).await);
    found.await.unwrap_or_default().concat()
}

/// If no member responds at all, the message suggests the same remedy as other commands do.
async fn unavailable(line: &str, common: &Common) -> Failure {
    let began = Instant::now();
    let cluster = gather(common).await;
    if cluster.has_any_response() {
        Failure::new(exit::UNAVAILABLE, line)
    } else {
        no_primary_failure("no member responded", began.elapsed(), &cluster.silent_addresses(), common).await
    }
}

struct Report<'a> {
    history: &'a History,
    options: &'a Options,
    zone: TimeZone,
}

impl Report<'_> {
    fn time(&self, ms: u64, format: &str) -> String {
        let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX);
        time.to_zoned_datetime(self.zone.clone()).strftime(format).to_string()
    }

    fn span(&self, start_ms: u64, end_ms: u64) -> String {
        let [start, end] = [start_ms, end_ms].map(|ms| self.time(ms, "%F"));
        let end = self.time(end_ms, if start == end { "%T %Z" } else { "%F %T %Z" });
        format!("from {} to {end}", self.time(start_ms, "%F %T"))
    }

    fn render(&self, layout: Layout) -> String {
        let History { since_ms, until_ms, threshold_ms, more, ref records, ref gaps, ref outages, .. } = *self.history;
        let mut text = layout.wrap(&format!("history {}", self.span(since_ms, until_ms)));
        if records.is_empty() {
            text += &layout.wrap(&format!(
                "no records found; locks held for less than {0} and waits shorter than {0} are not recorded",
                readable_ms(threshold_ms)
            ));
        } else {
            text += &self.table().render(layout);
        }
        if more {
            let which = if self.options.longest_waits { "longest" } else { "latest" };
            text += &layout.wrap(&format!(
                "showing only the {which} {} records; narrow the time range or the prefix, or raise --limit",
                records.len()
            ));
        }
        for gap in gaps {
            text += &layout.wrap(&format!("gap {}: {}", self.span(gap.start_ms, gap.end_ms), gap.cause));
        }
        for outage in outages {
            text += &layout.wrap(&self.outage(outage));
        }
        text
    }

    fn outage(&self, outage: &Outage) -> String {
        let bound = if outage.start_estimated { "at most " } else { "" };
        let length = readable_ms(outage.duration_ms());
        let span = self.span(outage.start_ms, outage.end_ms);
        let lease =
            outage.shortest_lease_ms.map(|ms| format!(" (shortest lease: {})", readable_ms(ms))).unwrap_or_default();
        format!("outage of {bound}{length} {span}{lease}: {}", outage.impact)
    }

    /// Returns a table with a row for each record.
    fn table(&self) -> Table {
        // Leave out the date if it is obvious, so that the client names fit on a terminal.
        let last_day = self.time(self.history.until_ms, "%F");
        let has_other_days = self.history.records.iter().any(|record| self.time(record.start_ms, "%F") != last_day);
        let time_format = if self.options.wide || has_other_days { "%F %T" } else { "%T" };

        let columns = self.columns();
        let mut header = Vec::new();
        for (title, align, is_shown) in columns {
            if is_shown {
                header.push((title, align));
            }
        }
        let mut table = Table::new(&header);

        // The history has the latest record first, but the table shows it last, like a log. The longest waits are a
        // ranking, so they keep their order.
        let mut records: Vec<&Record> = self.history.records.iter().collect();
        if !self.options.longest_waits {
            records.reverse();
        }
        for record in records {
            let cells = self.cells(record, time_format).into_iter().zip(columns);
            let shown = cells.filter(|(_, (.., is_shown))| *is_shown).map(|(cell, _)| cell);
            table.styled_row(style(record), shown);
        }
        table
    }

    /// Returns the title and alignment of each column, and whether it is shown.
    fn columns(&self) -> [(&'static str, Align, bool); COLUMN_COUNT] {
        use Align::{Left, Right};
        let records = &self.history.records;
        let is_wide = self.options.wide;
        // Leave out the name if every record has the one that the user typed.
        let has_names = is_wide || records.iter().any(|record| record.resource.name().as_str() != self.options.prefix);
        [
            ("START", Right, true),
            ("FOR", Right, true),
            ("NAME", Left, has_names),
            ("WHAT", Left, true),
            ("BY", Left, true),
            ("IDENTITY", Left, !self.history.identities.is_empty()),
            ("BLOCKED-BY", Left, true),
            ("SESSION", Right, is_wide),
            ("TOKEN", Right, is_wide),
            ("VALUE", Left, is_wide),
        ]
    }

    /// Returns a record's text for each of the [`Report::columns`].
    fn cells(&self, record: &Record, time_format: &str) -> [String; COLUMN_COUNT] {
        let start = self.time(record.start_ms, time_format);
        let blockers_max = if self.options.wide { usize::MAX } else { 1 };
        let blockers = record.blockers.iter().take(blockers_max);
        [
            if record.is_start_estimated { format!("~{start}") } else { start },
            age(record.duration_ms()),
            lock_name(record.resource.name().as_str()),
            describe_record(record),
            self.client(&record.identity),
            self.history.identities.get(&record.session).cloned().unwrap_or_default(),
            blockers.map(|blocker| self.client(&blocker.identity)).collect::<Vec<_>>().join(", "),
            record.session.to_string(),
            // A hold's number is its fencing token.
            if record.kind == Kind::Hold { record.number.to_string() } else { String::new() },
            record.value.as_ref().map(|value| quoted(value.as_str())).unwrap_or_default(),
        ]
    }

    fn client(&self, ClientIdentity { client, host, pid }: &ClientIdentity) -> String {
        if self.options.wide { process(client, host, *pid) } else { client_on_host(client, host) }
    }
}

/// Returns the colour of a record's row, which highlights bad outcomes and waits.
fn style(record: &Record) -> Style {
    if matches!(record.outcome, Ended::Lost | Ended::Forced | Ended::Failed) {
        BAD
    } else if record.kind == Kind::Wait {
        WARNING
    } else {
        Style::new()
    }
}

/// "held", "waited, gave up", "ran, failed (3)".
fn describe_record(record: &Record) -> String {
    let verb = match (record.kind, record.outcome) {
        (Kind::Wait, Ended::Ongoing) => "still waiting",
        (Kind::Hold, Ended::Ongoing) => "still held",
        (Kind::Run, Ended::Ongoing) => "still running",
        (Kind::Wait, _) => "waited",
        (Kind::Hold, _) => "held",
        (Kind::Run, _) => "ran",
    };
    let share = match record.mode {
        Some(Mode::Exclusive) => "",
        Some(Mode::Shared) => " (shared)",
        None => " (permit)",
    };
    let end = match record.outcome {
        Ended::Ongoing | Ended::Released | Ended::Granted | Ended::Started => "",
        Ended::Upgraded => ", upgraded",
        Ended::Lost => ", lost",
        Ended::Forced => ", forced",
        Ended::GaveUp => ", gave up",
        Ended::Succeeded => ", succeeded",
        Ended::Failed => ", failed",
    };
    format!("{verb}{share}{end}{}", record.status.map(|status| format!(" ({status})")).unwrap_or_default())
}
