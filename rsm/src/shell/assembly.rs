//! Starts a member's threads: the replica thread and, if needed, the log writer.
//!
//! If the log is damaged, the replica thread repairs it before it creates the replica. When the replica thread exits
//! for any reason, the store is closed before the exit is announced.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Instant;

use crossbeam_channel::Receiver;
use tokio::sync::watch;

use super::any_application::AnyApplication;
use super::break_point::BreakPoints;
use super::catch_up_report::CatchUpReport;
use super::handle::Ended;
use super::inbox::{AtOnce, Inbox, Request};
use super::mirror_thread::{FinishStore, WaitingMember};
use super::node::{NodeSettings, StartError};
use super::repair_thread::{RepairThread, ResetStore};
use super::replica_thread::{Clock, ReplicaThread, ThreadState};
use super::shared_replica::SharedReplica;
use crate::core::repair::{Damaged, Repair};
use crate::shell::net::link::{LinkContext, Links};
use crate::shell::storage::evidence;
use crate::shell::storage::log_writer::{self, Writer};
use crate::shell::storage::mirror_copy::Fetcher;
use crate::shell::storage::record_writer::RecordWriter;
use crate::shell::storage::skipped_reader::SkippedReader;
use crate::shell::storage::store::{Contents, RecordStore};
use crate::{
    Bootstrap, ClusterId, Identity, MemberId, MemoryId, Micros, Mirror, Replica, Settings, Status, StoredState,
    Viewstamp,
};

/// An opened store, in any durability mode.
pub(super) struct Opened<S> {
    pub(super) store: S,
    /// The back end's human-readable name, for example "file, durable".
    pub(super) name: String,
    /// Whether the replica thread writes the store itself.
    pub(super) inline: bool,
    /// The log's capacity in bytes.
    pub(super) log_bytes: u64,
    pub(super) contents: Contents,
    pub(super) skipped: SkippedReader,
    /// Replaces a damaged store with an empty one. `None` in the modes that do this when they open the store.
    pub(super) reset_store: Option<ResetStore<S>>,
    /// In `ring` mode: the log's memory and its mirror.
    pub(super) memory_and_mirror: Option<(MemoryId, Option<Mirror>)>,
    /// In `ring` mode: set if the memory is empty and the mirror has not answered yet.
    pub(super) mirror_fetch: Option<(Fetcher, FinishStore<S>)>,
}

impl<S> Opened<S> {
    pub(super) fn whole(name: String, log_bytes: u64, store: S, stored: StoredState) -> Self {
        let contents = Contents::Whole(stored);
        let skipped = SkippedReader::Done;
        Opened {
            store,
            name,
            inline: true,
            log_bytes,
            contents,
            skipped,
            reset_store: None,
            memory_and_mirror: None,
            mirror_fetch: None,
        }
    }
}

/// How the member starts.
pub(super) enum Core<S> {
    Member(Box<Replica<AnyApplication>>),
    /// The log is damaged. The replica is created after the repair.
    Repair(Box<Repair>, AnyApplication, ResetStore<S>),
    /// The memory is lost. The replica is created after the wait for the mirror.
    Waiting(Box<WaitingMember<S>>),
}

impl<S> Core<S> {
    pub(super) fn status(&self) -> Status {
        match self {
            Core::Member(replica) => replica.status(),
            Core::Repair(repair, ..) => repair.status(),
            Core::Waiting(waiting) => waiting.status(),
        }
    }
}

/// What the shell needs to know about the stored state.
pub(super) struct StoredSummary {
    pub(super) identity: Identity,
    pub(super) cluster: ClusterId,
    pub(super) entered_view: u64,
    pub(super) last: Viewstamp,
}

impl StoredSummary {
    pub(super) fn of(stored: &StoredState) -> Self {
        let snapshot = stored.snapshot.as_ref().map(|image| image.viewstamp);
        let logged = stored.entries.last().map(|entry| entry.viewstamp);
        StoredSummary {
            identity: stored.identity,
            cluster: stored.control.cluster(),
            entered_view: stored.control.config.as_ref().map_or(0, |config| config.last.number),
            last: logged.or(snapshot).unwrap_or_default(),
        }
    }
}

/// What is needed to create a replica.
pub(super) struct ReplicaFactory {
    pub(super) settings: NodeSettings,
    pub(super) log_bytes: u64,
    pub(super) clock: Clock,
}

impl ReplicaFactory {
    pub(super) fn core<S>(
        &self,
        contents: Contents,
        application: AnyApplication,
        begin_anew: Option<ResetStore<S>>,
    ) -> Result<Core<S>, StartError> {
        match (contents, begin_anew) {
            (Contents::Whole(stored), _) => Ok(Core::Member(Box::new(self.replica(stored, application)?))),
            (Contents::Damaged(damaged), Some(begin_anew)) => {
                Ok(Core::Repair(Box::new(self.repair(damaged)?), application, begin_anew))
            }
            (Contents::Damaged(damaged), None) => Err(self.damaged_error(damaged.lost_ops)),
        }
    }

    pub(super) fn replica(
        &self,
        stored: StoredState,
        application: AnyApplication,
    ) -> Result<Replica<AnyApplication>, StartError> {
        let settings = &self.settings;
        let mut members: Vec<_> =
            settings.members.iter().map(|(id, endpoint, kind)| (*id, endpoint.to_string(), *kind)).collect();
        members.sort_by_key(|(id, ..)| *id);
        let own = members.iter().find(|(id, ..)| *id == settings.member);
        let core_settings = Settings {
            address: own.map_or_else(String::new, |own| own.1.clone()),
            bootstrap: Bootstrap { name: settings.cluster.clone(), members, mode: settings.durability.to_string() },
            timing: settings.timing,
            snapshot_every_bytes: settings.snapshot_every_bytes,
            log_capacity_bytes: usize::try_from(self.log_bytes).unwrap_or(usize::MAX),
        };
        let mut replica = Replica::new(core_settings, stored, application, rand::random(), self.clock.now())
            .map_err(|problem| StartError::Content { dir: settings.data_dir.clone(), problem })?;
        if !replica.machine().may_bootstrap() {
            replica.forbid_bootstrap();
        }
        replica.defer_bootstrap(replica.machine().defers_bootstrap());
        Ok(replica)
    }

    pub(super) fn configured(&self) -> Vec<MemberId> {
        self.settings.members.iter().map(|(member, ..)| *member).collect()
    }

    fn repair(&self, damaged: Damaged) -> Result<Repair, StartError> {
        let ops = damaged.lost_ops.clone();
        let repair = Repair::new(damaged, &self.configured(), self.settings.timing);
        if repair.has_others() { Ok(repair) } else { Err(self.damaged_error(ops)) }
    }

    fn damaged_error(&self, ops: String) -> StartError {
        StartError::Damaged { dir: self.settings.data_dir.clone(), ops }
    }
}

/// The record writer, and its thread if it has one.
pub(super) fn writer<S: RecordStore>(
    store: S,
    inline: bool,
    inbox: &Arc<Inbox>,
) -> Result<(Writer<S>, Option<JoinHandle<()>>), StartError> {
    let writer = RecordWriter::new(store);
    if inline {
        return Ok((Writer::Inline(writer, Default::default()), None));
    }
    let (groups, waiting) = log_writer::queue();
    let inbox = Arc::clone(inbox);
    let thread = spawn("log-writer", move || {
        let run = std::panic::AssertUnwindSafe(|| log_writer::run(writer, &waiting, &inbox));
        if std::panic::catch_unwind(run).is_err() {
            inbox.fail(failed_assertion("log writer"));
        }
    })?;
    Ok((Writer::Thread(groups, thread.thread().clone()), Some(thread)))
}

/// The parts of the replica thread except the replica and the store.
pub(super) struct Parts {
    pub(super) clock: Clock,
    pub(super) tick: Micros,
    pub(super) requests: Receiver<Request>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) links: Links,
    pub(super) status: watch::Sender<Arc<Status>>,
    pub(super) last_primary: watch::Sender<Option<MemberId>>,
    pub(super) break_points: Arc<BreakPoints>,
    pub(super) started_at: Instant,
    pub(super) has_caught_up: Arc<AtomicBool>,
}

impl Parts {
    pub(super) fn replica_thread<S>(
        self,
        replica: Replica<AnyApplication>,
        writer: Writer<S>,
        found: &StoredSummary,
    ) -> ReplicaThread<S> {
        let Parts {
            clock,
            tick,
            requests,
            inbox,
            links,
            status,
            last_primary,
            break_points,
            started_at: began,
            has_caught_up,
        } = self;
        let catch_up = CatchUpReport::new(began, found.last.op, has_caught_up);
        let state = ThreadState::new(found.entered_view, found.last);
        links.revisions().require(replica.machine().needed_revision(replica.parts().1.iter()));
        let ring = None;
        ReplicaThread {
            replica,
            clock,
            tick,
            requests,
            inbox,
            writer,
            links,
            status,
            last_primary,
            break_points,
            catch_up,
            ring,
            skipped: SkippedReader::Done,
            state,
        }
    }
}

/// The replica thread, and the thread that writes its records.
pub(super) type Ready<S> = (ReplicaThread<S>, Option<JoinHandle<()>>);

/// Repairs the log, then creates the replica. `None` if the member has to stop.
pub(super) fn repair_and_create_replica<S: RecordStore>(
    mut parts: Parts,
    makes: &ReplicaFactory,
    context: &LinkContext,
    (store, inline): (S, bool),
    repair: Repair,
    mut application: AnyApplication,
    begin_anew: ResetStore<S>,
) -> Option<Ready<S>> {
    let Parts { clock, tick, requests, inbox, links, status, .. } = &mut parts;
    let clock = *clock;
    let tick = *tick;
    let mut thread =
        RepairThread { clock, tick, requests, inbox, links, context, status, application: &mut application };
    let fail = |line: String| inbox.fail(line);
    let repaired = thread.run(repair, store, begin_anew);
    let (store, stored) = repaired.map_err(|error| fail(log_writer::fault_message(&error))).ok()??;
    let found = StoredSummary::of(&stored);
    let replica = makes.replica(stored, application).map_err(|error| fail(error.to_string())).ok()?;
    let (writer, log_writer) = writer(store, inline, inbox).map_err(|error| fail(error.to_string())).ok()?;
    Some((parts.replica_thread(replica, writer, &found), log_writer))
}

/// Runs the replica thread, and announces its exit once the store is closed.
pub(super) struct Supervisor {
    pub(super) inbox: Arc<Inbox>,
    pub(super) ended: watch::Sender<Ended>,
    /// The data directory, unless the log is lost when the process exits.
    pub(super) evidence_dir: Option<PathBuf>,
}

impl Supervisor {
    pub(super) fn run<S: RecordStore>(self, begin: impl FnOnce() -> Option<Ready<S>>) {
        let Supervisor { inbox, ended, evidence_dir } = self;
        let mut log_writer = None;
        let run = std::panic::AssertUnwindSafe(|| {
            if let Some((thread, writer)) = begin() {
                log_writer = writer;
                let replica = Arc::new(SharedReplica::new(thread));
                inbox.set_replica(Arc::downgrade(&replica) as Weak<dyn AtOnce>);
                replica.run();
            }
        });
        if std::panic::catch_unwind(run).is_err() {
            inbox.fail(failed_assertion("replica"));
        }
        if let Some(log_writer) = log_writer {
            drop(log_writer.join());
        }
        let fault = inbox.fault();
        if let Some(line) = &fault {
            tracing::error!("shutting down: {line}");
            if let Some(dir) = &evidence_dir
                && inbox.has_lost_entries.load(Ordering::Acquire)
            {
                evidence::record(dir, line);
            }
        }
        ended.send_replace(Some(fault.map_or(Ok(()), Err)));
    }
}

/// The reason why the member stops after a panic in `part`.
pub(super) fn failed_assertion(part: &str) -> String {
    format!("the {part} failed an assertion (this is a bug); restart the member, and report the bug with its log")
}

pub(super) fn spawn(
    name: &str,
    work: impl FnOnce() + std::marker::Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    std::thread::Builder::new().name(name.into()).spawn(work).map_err(StartError::Thread)
}
