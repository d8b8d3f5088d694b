//! A store member, and how it handles requests from mounts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rsm::limits::COMMAND_MAX_BYTES;
use rsm::{Change, ChangeError, Handle, Kind, MemberId, NodeSettings, Rejection, SlotState, StartError};
use rsm_service::{
    BootstrapPolicy, Clients, ConnectionCounters, Families, LongPolls, Member, MemberSettings, Page, ServeError,
    no_shortcut, serve_calls,
};
use tarpc::context::Context;
use tarpc::server::Serve;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use wire::Connection;

use super::catch_up::CatchUp;
use super::copier::Copier;
use super::deletions::{self, Deletions};
use super::disk::{Files, MemberDisk};
use super::extents::{self, ExtentDir};
use super::older_mounts::OlderMounts;
use super::readers::Readers;
use super::state::answers;
use super::state::machine::{Mount, Store};
use super::state::rows::Rows;
use super::{chores, scrub, sweeper};
use crate::client::copies::Copies;
use crate::client::credentials::Credentials;
use crate::model::change::{Command, CopyId, Denial, Done, ExtentId};
use crate::model::limits::{ASKS_MAX, COMMANDS_MAX, VERIFIED_MAX};
use crate::model::receipts;
use crate::model::service::{
    self, Details, Fetch, Marker, MemberChange, MountStatus, Query, ReaderId, Refusal, StoreAnswer, StoreService,
    StoreStatus,
};
use crate::program::PROGRAM;

/// Commits wait while a checkpoint has been running for longer than this, so that the recent changes stay small.
const SLOW_CHECKPOINT: Duration = Duration::from_secs(2);
/// How long a request may wait for a checkpoint or for other members. Mounts time out after three seconds.
const WAIT_MAX: Duration = Duration::from_millis(1500);
/// How long a new store waits for a member that is not connected, before starting without a database.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Polling interval for these waits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts a store member.
pub(crate) async fn start(
    settings: MemberSettings,
    credentials: Option<Credentials>,
    bootstrap: BootstrapPolicy,
) -> Result<Member, ServeError> {
    let NodeSettings { members, data_dir, tls, .. } = settings.node.clone();
    let files = Files::new(&data_dir);
    let disk = MemberDisk::start(Arc::clone(&files), members.len() > 1).map_err(ServeError::Thread)?;
    // The replica may need a copy of the database to start.
    let catch_up = Arc::new(CatchUp::new(Arc::clone(&files), &settings.node));
    let mut copying = JoinSet::new();
    copying.spawn(Arc::clone(&catch_up).run());
    let mounts = |member: &mut Member| {
        // The replica has already checked the data directory.
        let dir = data_dir.join(extents::DIRECTORY);
        let problem = |error: io::Error| StartError::Content { dir: dir.clone(), problem: error.to_string() };
        let extents = Arc::new(ExtentDir::open(&dir).map_err(problem)?);
        let handle = member.handle().clone();
        let endpoints: Vec<_> = members.into_iter().map(|(_, endpoint, _)| endpoint).collect();
        let older =
            Arc::new(OlderMounts { copies: Copies::new(&endpoints, tls.clone()), credentials: credentials.clone() });
        let copier = Arc::new(Copier::new(handle.clone(), Arc::clone(&extents), endpoints, tls.clone()));
        let deletions = || Deletions::new(handle.clone(), tls.clone());
        member.spawn(Arc::clone(&copier).run(deletions()));
        catch_up.handle.get_or_init(|| handle.clone());
        member.spawn(async move { drop(copying.join_all().await) });
        let readers = Arc::<Readers>::default();
        member.spawn(chores::run_member_housekeeping(handle.clone(), Arc::clone(&readers)));
        member.spawn(chores::run_primary_housekeeping(handle.clone(), Arc::clone(&readers)));
        member.spawn(scrub::run(handle.clone(), Arc::clone(&extents)));
        member.spawn(sweeper::run(handle.clone(), deletions(), credentials));
        let service = Service {
            handle,
            extents,
            copier,
            files,
            catch_up,
            readers,
            older_mounts: older,
            was_used: Arc::default(),
        };
        Ok(Mounts { service, connections: Arc::clone(member.counters()) })
    };
    let mut store = Store::new(Box::new(disk));
    store.bootstrap = bootstrap;
    Member::start(&PROGRAM, settings, None, store, StoreFamilies, mounts).await
}

rsm_service::families! {
    MOUNTS: Gauge "mounts" "Number of file system mounts.";
    MEMORY: Gauge "memory_used_bytes" "Memory that the file system uses on this member, or 0 if the store uses a database.";
    DISK: Gauge "disk_used_bytes" "Size of the data in large files, plus everything else if the store uses a database.";
}

/// The store's metrics.
struct StoreFamilies;

impl Families for StoreFamilies {
    async fn report(&self, page: &mut Page, handle: Option<&Handle>) {
        let Some(handle) = handle else { return };
        let look = |store: &mut Store| (store.head().mounts.len(), store.space_used());
        if let Some((mounts, used)) = handle.visit(look).await {
            page.value(&MOUNTS, mounts);
            page.value(&MEMORY, used.memory_bytes);
            page.value(&DISK, used.disk_bytes);
        }
    }
}

/// Serves connections from mounts.
struct Mounts {
    service: Service,
    connections: Arc<ConnectionCounters>,
}

impl Clients for Mounts {
    async fn serve(self: &Arc<Self>, connection: Connection) {
        let answer = |context, request, _| self.service.clone().serve().serve(context, request);
        serve_calls(
            connection,
            receipts::member_transport,
            &self.connections,
            watch::Sender::new(()),
            LongPolls::NONE,
            no_shortcut,
            answer,
        )
        .await;
    }
}

/// The handler for one request.
#[derive(Clone)]
struct Service {
    handle: Handle,
    extents: Arc<ExtentDir>,
    copier: Arc<Copier>,
    files: Arc<Files>,
    catch_up: Arc<CatchUp>,
    readers: Arc<Readers>,
    older_mounts: Arc<OlderMounts>,
    /// Whether the store is known to have had a mount.
    was_used: Arc<AtomicBool>,
}

impl StoreService for Service {
    /// Validates a client's commands, and submits them to the replicated log. Returns one result for each. If one
    /// command is unknown or not enabled, all are denied.
    async fn execute(self, _: Context, commands: Vec<Bytes>) -> Result<Vec<Result<Done, Denial>>, Refusal> {
        // `rsm` would reject an oversized command as if it were busy, and the mount would retry it forever.
        if commands.len() > COMMANDS_MAX || commands.iter().any(|command| command.len() > COMMAND_MAX_BYTES) {
            return Err(Refusal::TooLarge);
        }
        let mut needs_replays = false;
        for bytes in &commands {
            let Some(command) = client_command(bytes) else {
                return Ok(vec![Err(Denial::Invalid("the command is unknown or malformed".into())); commands.len()]);
            };
            needs_replays |= matches!(command, Command::CountExecuted(_) | Command::Replay { .. });
        }

        self.upgrade_if_new().await?;
        // Before the upgrade, a member may be running an older version, which would stop at a replay command.
        if needs_replays && !self.has_replays().await? {
            return Ok(vec![
                Err(Denial::Impossible("the store uses an older format; run 'yfs upgrade' first".into()));
                commands.len()
            ]);
        }

        // Changes accumulate in memory until the next checkpoint, so throttle the mounts if a checkpoint is slow.
        let began = Instant::now();
        while self.files.writing_for() > SLOW_CHECKPOINT && began.elapsed() < WAIT_MAX {
            sleep(POLL_INTERVAL).await;
        }
        let commands = commands.into_iter().map(Vec::from).collect();
        self.handle.submit_all(commands).await.into_iter().map(command_result).collect()
    }

    /// Answers a mount's queries, from a state that includes all changes made before the request.
    async fn fetch(self, _: Context, fetch: Fetch) -> Result<Vec<StoreAnswer>, Refusal> {
        if fetch.queries.len() > 2 * ASKS_MAX || fetch.locks.len() > ASKS_MAX {
            return Err(Refusal::TooLarge);
        }

        // After the claim, the store rejects changes made under older locks on these inodes (Y2).
        let claim = Command::Claim { mount: fetch.mount, locks: fetch.locks };
        let (head, image) =
            self.execute_and_inspect(&claim, |store| (store.head().clone(), store.image().clone())).await?;
        let needs_plain_blocks = fetch.queries.iter().any(|ask| matches!(ask, Query::Blocks { .. }));
        // The answers may need disk I/O, which must not block this thread, since it serves all connections.
        let answers = spawn_blocking(move || answers::answer(&head, &image, fetch.queries)).await;
        let mut answers = answers.map_err(|_| Refusal::Unavailable)?.ok_or(Refusal::TooLarge)?;

        // A mount that supports patches sends `Query::PatchedBlocks`. For other mounts, this member applies the
        // patches.
        if needs_plain_blocks {
            self.older_mounts.apply_patches(&mut answers).await?;
        }
        Ok(answers)
    }

    async fn put_extent(self, _: Context, extent: ExtentId, data: Bytes) -> Result<(CopyId, u64), String> {
        let put = move || {
            self.extents.put(extent, &data).map_err(|error| error.to_string())?;
            Ok((self.extents.id(), self.extents.free_bytes()))
        };
        spawn_blocking(put).await.unwrap_or_else(|bug| Err(bug.to_string()))
    }

    async fn get_extent(self, _: Context, extent: ExtentId, first: u32, count: u32) -> Option<Bytes> {
        spawn_blocking(move || self.extents.get(extent, first, count)).await.unwrap_or(None)
    }

    async fn retired_check(self, _: Context) -> Result<Vec<String>, Refusal> {
        Ok(vec!["this version of 'yfs check' is too old for the store; upgrade yfs on this host".to_owned()])
    }

    async fn status(self, _: Context) -> StoreStatus {
        let status = self.handle.status();
        let look = |store: &mut Store| {
            let status = |mount: &Mount| MountStatus { session: mount.session, place: mount.place.clone() };
            (store.space_used(), store.head().lock_cluster, store.head().mounts.values().map(status).collect())
        };
        let (used, locks, mounts) = self.handle.visit(look).await.unwrap_or_default();
        StoreStatus {
            member: self.handle.member().0,
            is_primary: status.is_primary && status.serving,
            is_serving: status.serving,
            used,
            member_count: status.view.as_ref().map_or(0, |view| view.slots.len() as u64),
            lock_cluster: locks,
            missing_extents: self.copier.missing_extents(),
            free_bytes: self.extents.free_bytes(),
            mounts,
        }
    }

    async fn details(self, _: Context) -> Option<Details> {
        let (head, totals) =
            self.handle.visit(|store: &mut Store| (store.head().clone(), store.image().totals)).await?;
        let status = self.handle.status();
        let slots = || status.view.iter().flat_map(|view| &view.slots);
        let voters = slots().filter(|slot| slot.state != SlotState::Learner).count();
        Some(Details {
            id: head.upgraded.as_ref().map(|upgraded| upgraded.id),
            totals,
            database_bytes: self.files.size_bytes(),
            copied_bytes: self.catch_up.copied_bytes(),
            bucket: head.bucket().cloned(),
            members: slots().map(|slot| (slot.member.0, slot.address.clone())).collect(),
            view_age_ms: self.handle.view_age().as_millis() as u64,
            majority: (voters.max(head.copies.len()) / 2 + 1) as u64,
            op: status.executed_op,
            complete_op: self.copier.complete_op(),
            has_patches: head.has_patches,
        })
    }

    async fn has_patches(self, _: Context) -> bool {
        self.handle.visit(|store: &mut Store| store.head().has_patches).await.unwrap_or(false)
    }

    async fn allow_bootstrap(self, _: Context) -> Result<(), String> {
        // If the member is too busy, the request will be sent again.
        if self.handle.visit(|store: &mut Store| store.bootstrap.consent()).await.unwrap_or(Ok(false))? {
            tracing::warn!("an operator ran 'yfs init', so this member is now allowed to create a new store");
        }
        Ok(())
    }

    async fn change_members(self, _: Context, change: MemberChange) -> Result<Result<(), String>, Refusal> {
        if !self.execute_and_inspect(&Command::NOTHING, |store| store.head().upgraded.is_some()).await? {
            return Ok(Err("the store uses an older format; run 'yfs upgrade' first".into()));
        }
        let view = self.handle.status().view.clone().ok_or(Refusal::Unavailable)?;
        let action = match &change {
            MemberChange::Add(member, address) => format!("added member {member} at {address}"),
            MemberChange::Remove(member) => format!("removed member {member}"),
            MemberChange::Replace(member, address) => format!("replaced member {member}, which is now at {address}"),
        };
        let change = match change {
            // Repeating a replacement would declare the new store lost.
            MemberChange::Add(member, address) | MemberChange::Replace(member, address)
                if view.slot(MemberId(member)).is_some_and(|slot| slot.address == address) =>
            {
                return Ok(Ok(()));
            }
            MemberChange::Add(member, address) => {
                Change::Add { member: MemberId(member), address, kind: Kind::Replica }
            }
            MemberChange::Remove(member) => Change::Remove { member: MemberId(member) },
            MemberChange::Replace(member, address) => Change::Replace { member: MemberId(member), address },
        };
        match self.handle.change(change).await {
            Ok(view) => {
                tracing::warn!(view, "an operator {action}");
                Ok(Ok(()))
            }
            Err(ChangeError::NotPrimary { hint }) => Err(Refusal::NotPrimary { hint }),
            Err(ChangeError::ViewChanging) => Err(Refusal::Unavailable),
            Err(error @ (ChangeError::Refused(_) | ChangeError::Unknown)) => Ok(Err(error.to_string())),
        }
    }

    async fn upgrade(self, _: Context) -> Result<Result<(), String>, Refusal> {
        if self.has_replays().await? {
            return Ok(Ok(()));
        }
        self.try_upgrade().await
    }

    async fn read_state(self, _: Context, pins: bool) -> Result<ReaderId, Refusal> {
        // Open the reader first, because the primary removes any pin that has no reader.
        let reader = self.readers.begin(Rows::default(), None).ok_or(Refusal::Unavailable)?;
        let command = if pins { Command::Pin(reader) } else { Command::NOTHING };
        let rows = self.execute_and_inspect(&command, |store| store.all_rows()).await;
        self.readers.set_rows(reader, rows.inspect_err(|_| self.readers.end(reader))?);
        Ok(reader)
    }

    async fn read_checkpoints(self, _: Context, marker: Marker) -> Option<ReaderId> {
        let (checkpoint, follower) = self.files.follow(marker)?;
        self.readers.begin(Rows::with_base(checkpoint), Some(follower))
    }

    async fn next_page(self, _: Context, reader: ReaderId) -> Option<service::Page> {
        spawn_blocking(move || self.readers.next_page(reader)).await.ok()?
    }

    async fn end_reading(self, _: Context, reader: ReaderId) {
        self.readers.end(reader);
    }

    async fn unneeded(self, _: Context, extents: Vec<ExtentId>) -> Result<Vec<ExtentId>, Refusal> {
        let status = self.handle.status();
        let own = status.view.as_ref().and_then(|view| view.slot(self.handle.member()));
        // A member without a recent state rejects the request, and returns the primary's address.
        if !status.serving || own.is_none_or(|slot| slot.kind == Kind::Witness) {
            submit(&self.handle, &Command::NOTHING).await?;
        }
        deletions::unneeded(&self.handle, extents).await.ok_or(Refusal::Unavailable)
    }

    async fn verify(self, _: Context, extents: Vec<ExtentId>) -> Vec<bool> {
        let verify = move || extents.iter().take(VERIFIED_MAX).map(|extent| self.extents.verify(*extent)).collect();
        spawn_blocking(verify).await.unwrap_or_default()
    }
}

impl Service {
    /// Executes a command and inspects the resulting state. Only the current primary can execute a command, so the
    /// state includes everything that was executed before the request.
    async fn execute_and_inspect<T: Send + 'static>(
        &self,
        command: &Command,
        look: fn(&mut Store) -> T,
    ) -> Result<T, Refusal> {
        submit(&self.handle, command).await?;
        self.handle.visit(look).await.ok_or(Refusal::Unavailable)
    }

    async fn has_replays(&self) -> Result<bool, Refusal> {
        self.execute_and_inspect(&Command::NOTHING, |store| store.head().removed_mounts.is_some()).await
    }

    /// Upgrades the store to the current format before its first mount, if possible. Returns `Unavailable` while a
    /// member may still be starting, so that the client retries.
    async fn upgrade_if_new(&self) -> Result<(), Refusal> {
        let is_used_or_upgraded =
            |store: &mut Store| store.head().last_mount > 0 || store.head().removed_mounts.is_some();
        if self.was_used.load(Ordering::Relaxed)
            || self.execute_and_inspect(&Command::NOTHING, is_used_or_upgraded).await?
        {
            self.was_used.store(true, Ordering::Relaxed);
            return Ok(());
        }

        let upgraded = self.try_upgrade().await?;
        if let Err(reason) = upgraded {
            if self.unconnected_member().is_some() && self.handle.view_age() < CONNECT_TIMEOUT {
                return Err(Refusal::Unavailable);
            }
            tracing::warn!("the store will use an older format until you run 'yfs upgrade' ({reason})");
        }
        Ok(())
    }

    /// The first other member that is not connected, because it is down or outdated.
    fn unconnected_member(&self) -> Option<MemberId> {
        let status = self.handle.status();
        let mut members = status.view.as_ref()?.slots.iter().map(|slot| slot.member);
        members.find(|member| *member != self.handle.member() && !self.handle.is_connected_to(*member))
    }

    /// Enables the database, patches and replays, in that order. A member stops at a command that it does not know, so
    /// all members must be connected, which shows that their versions support these commands. The steps are safe to
    /// repeat.
    ///
    /// The inner error tells the operator why a step is not possible. After an outer error, the client retries.
    async fn try_upgrade(&self) -> Result<Result<(), String>, Refusal> {
        let slots = self.handle.status().view.as_ref().ok_or(Refusal::Unavailable)?.slots.clone();
        // A witness may have to pass a snapshot on to a replica. With a database, a snapshot is only a marker that
        // refers to a state, and a witness does not have the data.
        if let Some(witness) = slots.iter().find(|slot| slot.kind == Kind::Witness) {
            return Ok(Err(format!(
                "member {} is a witness, but the current store format does not support witnesses; replace it with a \
                 full replica",
                witness.member
            )));
        }

        let began = Instant::now();
        while let Some(member) = self.unconnected_member() {
            if began.elapsed() >= WAIT_MAX {
                return Ok(Err(format!(
                    "member {member} is not connected, or runs an older version of yfs; start or upgrade it"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        for command in [Command::Upgrade { id: rand::random() }, Command::UsePatches, Command::UseReplays] {
            submit(&self.handle, &command).await?;
        }
        Ok(Ok(()))
    }
}

/// Decodes a command that a client is allowed to put in the log. A member stops at a command that it does not know.
pub(super) fn client_command(bytes: &[u8]) -> Option<Command> {
    let is_upgrade =
        |command: &_| matches!(command, Command::Upgrade { .. } | Command::UsePatches | Command::UseReplays);
    postcard::from_bytes(bytes).ok().filter(|command| !is_upgrade(command))
}

/// Executes a command if this member is the primary.
pub(super) async fn submit(handle: &Handle, command: &Command) -> Result<Done, Refusal> {
    let command = postcard::to_vec(command).map_err(|_| Refusal::TooLarge)?;
    command_result(handle.submit(command, false).await)?.map_err(Refusal::Denied)
}

/// The result of an executed command.
fn command_result(answer: Result<Vec<u8>, Rejection>) -> Result<Result<Done, Denial>, Refusal> {
    match answer {
        Ok(answer) => postcard::from_bytes(&answer).map_err(|_| Refusal::Unknown),
        Err(Rejection::NotPrimary { hint }) => Err(Refusal::NotPrimary { hint }),
        Err(Rejection::ViewChanging | Rejection::Busy) => Err(Refusal::Unavailable),
        Err(Rejection::Unknown) => Err(Refusal::Unknown),
    }
}
