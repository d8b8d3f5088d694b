//! Starting a member, and waiting for it to stop.
//!
//! The settings and the store are checked before any message is sent. The store stays open and locked until the last
//! thread that writes to it has exited.
//!
//! In the `ring` durability mode, the log is in shared memory, and another member, the *mirror*, keeps a copy of it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use nvm_log::{Backend, Options};
use tokio::sync::watch;
use wire::{Endpoint, Tls};

use super::any_application::AnyApplication;
use super::assembly::{
    Core, Opened, Parts, ReplicaFactory, StoredSummary, Supervisor, repair_and_create_replica, spawn, writer,
};
use super::break_point::{BreakPoint, BreakPoints};
use super::commit_note;
use super::handle::{Ended, Handle, Shared};
use super::inbox::{Ending, Inbox};
use super::mirror_thread::{FinishStore, WaitingMember};
use super::mirroring::RingPart;
use super::repair_thread::ResetStore;
use super::replica_thread::{Clock, ReplicaThread};
use crate::core::limits::BATCH_MAX_BYTES;
use crate::shell::net::incoming::Incoming;
use crate::shell::net::link::{Link, LinkContext, Links};
use crate::shell::net::peers::Peers;
use crate::shell::net::replaced;
use crate::shell::storage::durability::Durability;
use crate::shell::storage::epoch_store::EpochStore;
use crate::shell::storage::evidence;
use crate::shell::storage::format::FormatError;
use crate::shell::storage::ring_store::{RingOptions, RingStore};
use crate::shell::storage::store::{self, RecordStore};
use crate::{Application, Kind, MEMBERS_MAX, MemberId, Timing, View};

/// Minimum log size. A log record may take up a quarter of the log, and must have room for the largest batch.
const LOG_MIN_BYTES: u64 = 8 * BATCH_MAX_BYTES as u64;

/// A member's settings.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The member's number.
    pub member: MemberId,
    /// The cluster's name. It must be the same on all members.
    pub cluster: String,
    /// Members and their addresses, including this one. To create a cluster, the list must be the same on all members.
    /// To join one, it must include running members.
    pub members: Vec<(MemberId, Endpoint, Kind)>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The storage back end, for the modes that keep the log in the data directory.
    pub backend: Backend,
    /// Allows a back end that does not survive a power failure.
    pub allow_volatile: bool,
    /// What the log and the snapshots survive. It must be the same on all members.
    pub durability: Durability,
    /// For [`Durability::Ring`]: a directory on tmpfs that only this member uses.
    pub memory_dir: PathBuf,
    /// Size of the log in bytes. Used when the store is formatted.
    pub ring_bytes: u64,
    /// A snapshot is taken when the log has grown by this many bytes, or by the size of the last
    /// snapshot if that is larger.
    pub snapshot_every_bytes: usize,
    /// Timers.
    pub timing: Timing,
    /// This member's certificate. If set, members connect with TLS and must prove their member numbers.
    pub tls: Option<Tls>,
    /// Break points that are armed from the start. They require the `break-points` feature.
    pub break_points: Vec<BreakPoint>,
}

impl NodeSettings {
    /// Default settings: a 64 MiB log in a file, and a snapshot for every 4 MiB or more.
    pub fn new(
        member: MemberId,
        cluster: impl Into<String>,
        members: Vec<(MemberId, Endpoint, Kind)>,
        data_dir: impl Into<PathBuf>,
    ) -> Self {
        NodeSettings {
            member,
            cluster: cluster.into(),
            members,
            data_dir: data_dir.into(),
            backend: Backend::File,
            allow_volatile: false,
            durability: Durability::default(),
            memory_dir: PathBuf::new(),
            ring_bytes: 64 << 20,
            snapshot_every_bytes: 4 << 20,
            timing: Timing::default(),
            tls: None,
            break_points: Vec::new(),
        }
    }

    /// Checks the settings without opening or creating anything.
    ///
    /// # Errors
    /// [`StartError::Settings`] or [`StartError::Volatile`], as [`Node::start`] would return.
    pub fn check(&self) -> Result<(), StartError> {
        check_members(self).map_err(StartError::Settings)?;
        check_storage(self)
    }
}

/// Why a member failed to start. The message is one line that says what to do. Nothing was overwritten.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings are invalid.
    #[error("{0}")]
    Settings(String),
    /// The back end does not survive a power failure, and this was not allowed.
    #[error("the {0} back end does not survive a power failure; choose the file back end, or set allow-volatile")]
    Volatile(Backend),
    /// The store cannot be opened or formatted.
    #[error("{}", store_failure(dir, error))]
    Store {
        /// The store's directory.
        dir: PathBuf,
        /// The cause.
        error: nvm_log::Error,
    },
    /// The store belongs to another member.
    #[error("the data directory {} belongs to member {found}, not {member}; check --id and --data-dir", dir.display())]
    OtherMember {
        /// The store's directory.
        dir: PathBuf,
        /// The owner of the store.
        found: MemberId,
        /// The member that was being started.
        member: MemberId,
    },
    /// Durable entries are damaged or missing, and there is no other member that may have them.
    #[error(
        "the data directory {} is damaged, and log entries {ops} are lost. If the rest of the cluster is available, \
         move the directory away and start with an empty one; otherwise keep it, and restore the cluster as the \
         manual describes", dir.display()
    )]
    Damaged {
        /// The store's directory.
        dir: PathBuf,
        /// The lost ops.
        ops: String,
    },
    /// The store has a format that this binary does not know.
    #[error("cannot use {}: {error}", dir.display())]
    Format {
        /// The store's directory.
        dir: PathBuf,
        /// The cause.
        error: FormatError,
    },
    /// The store's contents do not match the settings or the state machine.
    #[error("cannot use {}: {problem}", dir.display())]
    Content {
        /// The store's directory.
        dir: PathBuf,
        /// The cause.
        problem: String,
    },
    /// The system could not start a thread.
    #[error("cannot start a thread: {0}; check the limits on processes and memory")]
    Thread(std::io::Error),
}

/// Adds the directory to an error, unless the error already has it.
fn store_failure(dir: &Path, error: &nvm_log::Error) -> String {
    use nvm_log::Error::{Exists, Locked, NoRoom, NotFound, NotTmpfs};
    match error {
        NotFound { .. } | Exists { .. } | Locked { .. } | NotTmpfs { .. } | NoRoom { .. } => error.to_string(),
        _ => format!("cannot use {}: {error}", dir.display()),
    }
}

impl StartError {
    /// Whether the disk is full, in which case retrying later can succeed.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, StartError::Store { error, .. } if error.is_out_of_space())
    }
}

/// A running member. Dropping it stops the member as if it had crashed. Use [`Handle::stop`] for a clean stop.
#[derive(Debug)]
pub struct Node {
    handle: Handle,
    thread: Option<JoinHandle<()>>,
    ended: watch::Receiver<Ended>,
}

impl Node {
    /// Opens the store, or formats one in an empty directory, and starts the member. Its
    /// connections run on `runtime`. Pass connections from other members to
    /// [`Handle::accept_peer`].
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start<A: Application>(
        settings: NodeSettings,
        application: A,
        runtime: tokio::runtime::Handle,
    ) -> Result<(Node, Handle), StartError> {
        Node::start_any(settings, AnyApplication::new(application), runtime)
    }

    /// Opens the store for the configured durability mode, and starts the member on it.
    fn start_any(
        settings: NodeSettings,
        application: AnyApplication,
        runtime: tokio::runtime::Handle,
    ) -> Result<(Node, Handle), StartError> {
        settings.check()?;
        evidence::check(&settings.data_dir)?;
        let began = Instant::now();
        let NodeSettings { member, data_dir, memory_dir, backend, ring_bytes, .. } = &settings;
        match settings.durability {
            Durability::Nvm | Durability::FullSs => {
                let may_map = settings.durability == Durability::Nvm;
                let options = Options {
                    backend: *backend,
                    ring_bytes: *ring_bytes,
                    may_map,
                    skip_covered: true,
                    ..Options::default()
                };
                let (store, contents, skipped) = store::open(data_dir, &options, *member)?;
                let log_bytes = store.log_bytes();
                let name = store.backend();
                let inline = store.is_mapped();
                let dir = data_dir.clone();
                let begin_anew: ResetStore<nvm_log::Store> =
                    Box::new(move |store, repair| store::begin_anew(&dir, &options, store, repair));
                let begin_anew = Some(begin_anew);
                let opened = Opened {
                    name,
                    inline,
                    log_bytes,
                    store,
                    contents,
                    skipped,
                    reset_store: begin_anew,
                    memory_and_mirror: None,
                    mirror_fetch: None,
                };
                Node::start_on(opened, began, settings, application, runtime)
            }
            Durability::EpochSs => {
                let (store, stored) = EpochStore::open(data_dir, *member)?;
                let opened = Opened::whole("memory".into(), *ring_bytes, store, stored);
                Node::start_on(opened, began, settings, application, runtime)
            }
            Durability::Ring => {
                let peers: Vec<_> = settings.members.iter().map(|(id, at, _)| (*id, at.clone())).collect();
                let tls = settings.tls.as_ref();
                let ring_options =
                    RingOptions { dir: data_dir, memory_dir, log_bytes: *ring_bytes, peers: &peers, tls };
                let (mut store, stored, fetcher) = RingStore::open(&ring_options, *member)?;
                let finish: FinishStore<RingStore> = |store, copied, view| {
                    store.finish(copied, view).map(|(store, stored)| (store.memory_and_mirror(), store, stored))
                };
                let lost = fetcher.map(|fetcher| (fetcher, finish));
                let log_bytes = store.log_bytes();
                let pair = lost.is_none().then(|| store.memory_and_mirror());
                let skipped = store.take_skipped();
                let opened = Opened {
                    skipped,
                    memory_and_mirror: pair,
                    mirror_fetch: lost,
                    ..Opened::whole("shared memory".into(), log_bytes, store, stored)
                };
                Node::start_on(opened, began, settings, application, runtime)
            }
        }
    }

    /// Starts a member on its opened store: first the tasks on `runtime`, then the threads. It does not wait for any
    /// other member. `began` is the time before the store was opened, for the log line about catching up.
    fn start_on<S: RecordStore>(
        opened: Opened<S>,
        began: Instant,
        settings: NodeSettings,
        application: AnyApplication,
        runtime: tokio::runtime::Handle,
    ) -> Result<(Node, Handle), StartError> {
        let clock = Clock::start();
        // `inline` means that the store needs no log writer thread. `begin_anew` replaces a store that cannot be
        // repaired. In `ring` mode, `pair` identifies the log's memory and its mirror. `name` describes the back end.
        let Opened {
            store,
            name,
            inline,
            log_bytes,
            contents,
            skipped,
            reset_store: begin_anew,
            memory_and_mirror: pair,
            mirror_fetch: lost,
        } = opened;
        let tick = settings.timing.tick;
        let is_volatile = settings.durability.is_volatile();
        // Save the store's identity, cluster, last view and log end before the core consumes `contents`.
        let found = StoredSummary::of(contents.stored_state());
        // This channel tells the handles which member is the mirror.
        let (mirror_sender, mirror) = watch::channel(None);
        // `makes` holds what is needed to create the replica, either below or later on the replica thread.
        let makes = ReplicaFactory { settings: settings.clone(), log_bytes, clock };

        // This can reject the store's contents, so it comes before any task or thread starts. `lost` is set in `ring`
        // mode if the log's memory is gone and the mirror has not answered yet.
        let core = match lost {
            Some(lost) => {
                Core::Waiting(Box::new(WaitingMember::new(&makes, contents.stored_state(), lost, application)))
            }
            None => makes.core(contents, application, begin_anew)?,
        };

        // All other threads and tasks reach the replica through the inbox.
        let (inbox, requests) = Inbox::new();
        let inbox = Arc::new(inbox);
        let break_points = armed_break_points(&settings);
        let context = Arc::new(LinkContext {
            identity: parking_lot::Mutex::new(found.identity),
            cluster: parking_lot::Mutex::new(found.cluster),
            inbox: Arc::clone(&inbox),
            break_points: Arc::clone(&break_points),
            peers: Peers::default(),
            revisions: Default::default(),
            clocks: Default::default(),
            serving_view: Default::default(),
            tls: settings.tls.clone(),
        });
        let (status_sender, status) = watch::channel(Arc::new(core.status()));
        let (primary_sender, last_primary) = watch::channel(None);
        let (ended_sender, ended) = watch::channel(None);

        // A member that was replaced while it was away receives no messages, so a task asks the others for the view.
        runtime.spawn(run_until_stopped(replaced::watch(Arc::clone(&context), status.clone()), ended.clone()));
        // A file records a recent commit, so that a restarted member notices if the cluster has lost it. The volatile
        // modes have no such file, because their whole point is to keep commits off the disk.
        if !is_volatile {
            runtime.spawn(run_until_stopped(
                commit_note::persist_in(&settings.data_dir, Arc::clone(&inbox)),
                ended.clone(),
            ));
        }
        let links = links(&settings, core.status().view.as_ref(), &context, runtime.clone(), ended.clone());

        // The handles get `shared`. The replica thread gets `parts`, with the other ends of the channels.
        let shared = Shared {
            clock,
            first_view: found.entered_view,
            durability: name,
            is_inline: inline,
            is_volatile,
            inbox: Arc::clone(&inbox),
            status,
            last_primary,
            mirror,
            ended: ended.clone(),
            has_caught_up: Arc::default(),
            incoming: Incoming::new(Arc::clone(&context)),
        };
        let parts = Parts {
            clock,
            tick,
            requests,
            inbox: Arc::clone(&inbox),
            links,
            status: status_sender,
            last_primary: primary_sender,
            break_points,
            started_at: began,
            has_caught_up: Arc::clone(&shared.has_caught_up),
        };

        // The supervisor announces that the member has stopped. If the cluster has lost entries that this member has
        // executed, it also flags the data directory, so that no restart overwrites them. In `epoch-ss`, no log
        // survives.
        let evidence_dir = (settings.durability != Durability::EpochSs).then(|| settings.data_dir.clone());
        let supervisor = Supervisor { inbox: Arc::clone(&inbox), ended: ended_sender, evidence_dir };
        let thread = match core {
            // The store is complete, so the replica runs immediately.
            Core::Member(mut replica) => {
                let (writer, log_writer) = writer(store, inline, &inbox)?;
                let ring = pair.map(|pair| RingPart::new(pair, &mut replica, clock.now(), mirror_sender));
                let thread = ReplicaThread { ring, skipped, ..parts.replica_thread(*replica, writer, &found) };
                spawn("replica", move || supervisor.run(|| Some((thread, log_writer))))?
            }
            // S14: the thread creates the replica only after its wait for the mirror's copy.
            Core::Waiting(waiting) => {
                let work = move || waiting.run(parts, &makes, &context, store, &runtime, mirror_sender);
                spawn("replica", move || supervisor.run(work))?
            }
            // S10: the thread creates the replica only after it has repaired or replaced the damaged log. `ring` mode
            // handles damage when it opens the store, so this case has no mirror.
            Core::Repair(repair, application, begin_anew) => {
                let work = move || {
                    repair_and_create_replica(
                        parts,
                        &makes,
                        &context,
                        (store, inline),
                        *repair,
                        application,
                        begin_anew,
                    )
                };
                spawn("replica", move || supervisor.run(work))?
            }
        };
        let handle = Handle { shared: Arc::new(shared) };
        Ok((Node { handle: handle.clone(), thread: Some(thread), ended }, handle))
    }

    /// Waits until the member has stopped.
    ///
    /// # Errors
    /// Returns a one-line reason if the member stopped because of a fault.
    pub async fn wait(&self) -> Result<(), String> {
        match self.ended.clone().wait_for(Option::is_some).await {
            Ok(ended) => ended.clone().unwrap_or(Ok(())),
            Err(_) => Err("the replica thread has exited; see the log for the cause, and restart the member".into()),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.handle.shared.inbox.end(Ending::Abrupt);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// Checks that the configured members can form a cluster that includes this one. The error is a message for the
/// operator.
fn check_members(settings: &NodeSettings) -> Result<(), String> {
    let NodeSettings { member, members, .. } = settings;
    if members.len() > MEMBERS_MAX {
        return Err(format!("{} members are configured, but the limit is {MEMBERS_MAX}", members.len()));
    }

    let ids: BTreeSet<MemberId> = members.iter().map(|(id, ..)| *id).collect();
    if ids.len() < members.len() {
        return Err("two configured members have the same id; give each member its own".into());
    }
    if !ids.contains(member) {
        return Err(format!("member {member} is not among the configured members; add it, or correct the id"));
    }

    // S13: each majority must contain a replica, because a witness has no state.
    let witnesses = members.iter().filter(|(_, _, kind)| *kind == Kind::Witness).count();
    if 2 * witnesses >= members.len() {
        return Err(format!(
            "{witnesses} of {} members are witnesses, but witnesses must be fewer than half",
            members.len()
        ));
    }
    Ok(())
}

/// Checks the log size, and that the back end and the directories suit the durability mode.
fn check_storage(settings: &NodeSettings) -> Result<(), StartError> {
    let refuse = |line: String| Err(StartError::Settings(line));
    if settings.ring_bytes < LOG_MIN_BYTES {
        return refuse(format!("the log size is {} bytes, but must be at least {LOG_MIN_BYTES}", settings.ring_bytes));
    }
    if settings.durability == Durability::FullSs && settings.backend != Backend::File {
        return refuse(format!("durability 'full-ss' needs the file back end, not {}", settings.backend));
    }
    if settings.durability == Durability::Ring && settings.memory_dir.as_os_str().is_empty() {
        return refuse(
            "durability 'ring' keeps the log in shared memory; set memory-dir to a directory on tmpfs".into(),
        );
    }
    if settings.backend == Backend::Shm && !settings.allow_volatile {
        return Err(StartError::Volatile(settings.backend));
    }
    Ok(())
}

fn armed_break_points(settings: &NodeSettings) -> Arc<BreakPoints> {
    let break_points = BreakPoints::default();
    #[cfg(feature = "break-points")]
    for point in &settings.break_points {
        break_points.arm(*point);
    }
    if cfg!(not(feature = "break-points")) && !settings.break_points.is_empty() {
        tracing::warn!("break points have no effect, because this program was built without them");
    }
    Arc::new(break_points)
}

/// Links to the configured members and to those of the last view.
fn links(
    settings: &NodeSettings,
    view: Option<&View>,
    context: &Arc<LinkContext>,
    runtime: tokio::runtime::Handle,
    ended: watch::Receiver<Ended>,
) -> Links {
    let spawn = move |link: Link| drop(runtime.spawn(run_until_stopped(link.run(), ended.clone())));
    let mut links = Links::new(Arc::clone(context), Box::new(spawn));
    for (member, endpoint, _) in &settings.members {
        links.add(*member, endpoint.clone());
    }
    if let Some(view) = view {
        links.follow(view);
    }
    links
}

async fn run_until_stopped(task: impl Future<Output = ()>, mut ended: watch::Receiver<Ended>) {
    tokio::select! {
        () = task => {}
        _ = ended.wait_for(Option::is_some) => {}
    }
}
