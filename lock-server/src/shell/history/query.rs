//! Answers a query from the ongoing uses and the files, on a thread that may block.
//!
//! A *use* is a hold, wait or run. The lock table has the ongoing ones, and the files have a record for each finished
//! one. A *coverage line* in a file states the time span for which the records are complete. Any other time is a *gap*.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::history::{
    GAPS_MAX, Gap, GapCause, HistoryPage, HistoryQuery, Kind, OUTAGES_MAX, Outage, RecordJson, Selection,
};
use lock_protocol::{Refusal, SessionId};
use rsm::Handle;
use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};
use tokio::runtime;

use super::files::{self, Coverage};
use super::writer::Message;
use super::{History, now_ms, sample};
use crate::shell::application::LockApplication;

/// Time limit for reading the ongoing uses.
const ONGOING_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time limit for a whole query. A client waits for 5 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// Pause between two slices of ongoing uses, during which the replica executes ops.
const SLICE_PAUSE: Duration = Duration::from_micros(100);
/// A line longer than this is damaged.
const LINE_MAX_BYTES: u64 = 1 << 16;

/// A page, the outages in its span (oldest first), and the identities of its sessions.
pub(crate) type Answer = (HistoryPage, Vec<Outage>, BTreeMap<SessionId, String>);

impl History {
    pub(crate) async fn answer(
        self: &Arc<Self>,
        handle: &Handle,
        query: HistoryQuery,
        selection: Selection,
    ) -> Result<Answer, Refusal> {
        let busy = || Refusal::Busy("this member is overloaded".into());
        let turn = Arc::clone(&self.queries).acquire_owned().await.map_err(|_| busy())?;
        let history = Arc::clone(self);
        let handle = handle.clone();
        let reading = tokio::task::spawn_blocking(move || {
            // The thread keeps running if the client cancels its call, so the turn must be released here.
            let _turn = turn;
            history.read(&handle, &query, selection)
        });
        reading.await.ok().flatten().ok_or_else(busy)
    }

    /// Selects from the ongoing uses, and then from the files. `selection` collects the first matching records in the
    /// query's order. Returns `None` if the replica does not answer.
    fn read(&self, handle: &Handle, query: &HistoryQuery, selection: Selection) -> Option<Answer> {
        let began = Instant::now();
        let now_ms = now_ms();
        let runtime = runtime::Handle::current();

        // A witness has no lock table, and so no history.
        let kind = handle.status().view.as_ref().and_then(|view| view.slot(handle.member())).map(|slot| slot.kind);
        if !self.settings.is_on() || kind == Some(rsm::Kind::Witness) {
            let gap = Gap { start_ms: query.since_ms, end_ms: query.until_ms, cause: GapCause::Off };
            return Some((
                HistoryPage { gaps: vec![gap], now_ms, ..HistoryPage::default() },
                Vec::new(),
                BTreeMap::new(),
            ));
        }

        let mut reader = Reader { selection, ..Reader::new(query, began + QUERY_TIMEOUT) };
        // A sample timestamps the latest ops, and passes the finished uses to the writer.
        runtime.block_on(sample(handle));

        // Each visit to the replica thread reads one slice. The selection is moved there and back, so that the visit
        // can skip uses that cannot change the answer.
        let mut after = None;
        loop {
            let query = query.clone();
            let selection = reader.selection;
            let visit = handle.visit(move |application: &mut LockApplication| {
                // `recording` is `None` only if the history is off, which is handled above.
                let sampler = &application.recording()?.sampler;
                Some((sampler.ongoing(application.machine(), &query, after, &selection), selection))
            });
            let ((uses, next), selection) = runtime.block_on(visit).flatten()?;
            reader.selection = selection;
            after = next;

            for one in &uses {
                reader.remember_identity(one.record.session, &one.owner);
            }
            reader.selection.add(uses.into_iter().map(|one| one.record));
            if after.is_none() || began.elapsed() > ONGOING_TIMEOUT {
                break;
            }
            std::thread::sleep(SLICE_PAUSE);
        }
        reader.is_cut_short = after.is_some();

        // Any use that has ended in the meantime must be in the files before they are read.
        runtime.block_on(sample(handle));
        // The writer answers with the coverage that it has not written to a file yet.
        let (page, outages, identities) = reader.finish(&self.dir, self.sync_with_writer(Message::GetCoverage), now_ms);
        Some((HistoryPage { threshold_ms: self.settings.threshold_ms, ..page }, outages, identities))
    }
}

/// The keys used to select a line. `number` is the fencing token of a hold, or the op at which a wait or run began.
#[derive(Deserialize)]
struct LineKeys<'a> {
    kind: &'a str,
    #[serde(default, borrow)]
    name: Cow<'a, str>,
    #[serde(default)]
    number: u64,
    start_ms: u64,
    end_ms: u64,
}

pub(super) struct Reader<'a> {
    query: &'a HistoryQuery,
    deadline: Instant,
    selection: Selection,
    /// Start and end of each covered span, and its fault if it has one. The time limit bounds their number.
    spans: Vec<(u64, u64, Option<GapCause>)>,
    /// The outages in the span. The time limit bounds their number, too.
    outages: Vec<Outage>,
    /// The identity of each session seen in a record so far. The time limit bounds their number too.
    identities: BTreeMap<SessionId, String>,
    is_cut_short: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(query: &'a HistoryQuery, deadline: Instant) -> Self {
        let selection = Selection::new(query.clone());
        Reader {
            query,
            deadline,
            selection,
            spans: Vec::default(),
            outages: Vec::default(),
            identities: BTreeMap::default(),
            is_cut_short: false,
        }
    }

    /// Remembers the identity that owns a session, for the answer.
    fn remember_identity(&mut self, session: SessionId, identity: &str) {
        if !identity.is_empty() {
            self.identities.entry(session).or_insert_with(|| identity.to_owned());
        }
    }

    /// Reads the files. `open` is the coverage that the writer has not written yet.
    pub(super) fn finish(mut self, dir: &Path, open: Option<Coverage>, now_ms: u64) -> Answer {
        if let Some(open) = &open {
            self.add_coverage(open);
        }

        // The last file that begins before the query's span can reach into it.
        let files = files::list(dir);
        let first = files.partition_point(|file| file.start_ms < self.query.since_ms).saturating_sub(1);
        let end = files.partition_point(|file| file.start_ms <= self.query.until_ms).max(first);
        // Later files contain the uses that lasted beyond the span. They matter least if time runs out.
        for file in files[first..end].iter().rev().chain(&files[end..]) {
            if let Err(error) = self.read_file(&file.path) {
                tracing::debug!(%error, "{} cannot be read", file.path.display());
            }
        }

        let gaps = self.gaps(first > 0, self.query.until_ms.min(now_ms));
        let (records, more) = self.selection.finish();
        self.outages.sort_by_key(|outage| outage.end_ms);
        let outages = self.outages.split_off(self.outages.len().saturating_sub(OUTAGES_MAX));
        let identities = records.iter().filter_map(|record| self.identities.remove_entry(&record.session)).collect();
        (HistoryPage { records, more, gaps, now_ms, threshold_ms: 0 }, outages, identities)
    }

    fn read_file(&mut self, path: &Path) -> io::Result<()> {
        let mut file = BufReader::new(File::open(path)?);
        let mut line = Vec::new();
        let mut is_damaged = false;
        while file.by_ref().take(LINE_MAX_BYTES).read_until(b'\n', &mut line)? > 0 {
            if Instant::now() >= self.deadline {
                self.is_cut_short = true;
                break;
            }
            match self.read_line(&line) {
                Ok(Some(mut coverage)) => {
                    // A damaged line since the previous coverage line may have been a record in this span.
                    coverage.failed |= std::mem::take(&mut is_damaged);
                    self.add_coverage(&coverage);
                }
                Ok(None) => {}
                Err(_) => is_damaged = true,
            }
            line.clear();
        }
        Ok(())
    }

    /// Collects the line's record or outage if the query wants it. Returns the content of a coverage line.
    ///
    /// Lines of unknown kinds are skipped, because a later version may have written them.
    fn read_line(&mut self, line: &[u8]) -> serde_json::Result<Option<Coverage>> {
        let head: LineKeys<'_> = serde_json::from_slice(line)?;
        if head.kind == "coverage" {
            return serde_json::from_slice(line).map(Some);
        }
        if head.kind == "outage" && head.start_ms <= self.query.until_ms && head.end_ms >= self.query.since_ms {
            self.outages.push(serde_json::from_slice(line)?);
        }

        // The head is cheap to parse, and the whole record is only parsed if it can change the answer. Outages and
        // unknown lines are skipped here, because `Kind` only covers the kinds of uses. `wants_named` skips names that
        // the client may not list, and numbers outside the requested page.
        if head.name.starts_with(&self.query.prefix)
            && self.selection.wants_named(&head.name, head.number)
            && let Ok(kind) = Kind::deserialize(StrDeserializer::<Error>::new(head.kind))
            && self.selection.wants(kind, head.start_ms, head.end_ms)
        {
            let (record, identity) = serde_json::from_slice::<RecordJson>(line)?.into_parts();
            self.remember_identity(record.session, &identity);
            // A query for one exact name does not cover all names with that prefix.
            if self.query.covers(record.resource.name()) {
                self.selection.add([record]);
            }
        }
        Ok(None)
    }

    /// Adds a coverage line's span, merging it with the previous span if they touch and have the same fault.
    fn add_coverage(&mut self, coverage: &Coverage) {
        let fault = if coverage.failed {
            Some(GapCause::Disk)
        } else if coverage.dropped.affects(self.query) {
            Some(GapCause::Dropped)
        } else {
            None
        };
        match self.spans.last_mut() {
            Some((_, end_ms, last)) if (*end_ms, *last) == (coverage.start_ms, fault) => *end_ms = coverage.end_ms,
            _ => self.spans.push((coverage.start_ms, coverage.end_ms, fault)),
        }
    }

    /// Returns the periods between the query's start and `until_ms` for which records may be missing, oldest first.
    /// `has_older_files` says whether there are files before those that were read.
    fn gaps(&mut self, has_older_files: bool, until_ms: u64) -> Vec<Gap> {
        let mut gaps = Vec::<Gap>::new();
        let mut at_ms = self.query.since_ms;
        // Advances `at_ms` to `to_ms`. If a cause is given, the time in between is a gap.
        let mut advance = |to_ms: u64, cause: Option<GapCause>| {
            let end_ms = to_ms.min(until_ms);
            if end_ms > at_ms {
                if let Some(cause) = cause {
                    gaps.push(Gap { start_ms: at_ms, end_ms, cause });
                }
                at_ms = end_ms;
            }
        };

        // The unread part may have records from any time.
        if self.is_cut_short {
            advance(until_ms, Some(GapCause::Unread));
            return gaps;
        }

        // The time before the history's very first span is not kept. In any later time without a span, the member was
        // down or behind.
        self.spans.sort_unstable();
        let mut uncovered = if has_older_files { GapCause::Down } else { GapCause::NotKept };
        for &(start_ms, end_ms, fault) in &self.spans {
            advance(start_ms, Some(uncovered));
            advance(end_ms, fault);
            uncovered = GapCause::Down;
        }
        advance(until_ms, Some(uncovered));

        // Merge the oldest gaps into one. Dropping them would report their time as complete.
        if gaps.len() > GAPS_MAX {
            let excess = gaps.len() - GAPS_MAX;
            gaps[excess].start_ms = gaps[0].start_ms;
            gaps.drain(..excess);
        }
        gaps
    }
}
