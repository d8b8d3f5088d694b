//! A member of the store, and the requests of mounts to it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rsm::limits::COMMAND_MAX_BYTES;
use rsm::{Handle, NodeSettings, Rejection, StartError};
use rsm_service::{Clients, ConnectionCounters, Families, Member, MemberSettings, Page, ServeError, serve_calls};
use tarpc::context::Context;
use tarpc::server::InFlightRequest;
use wire::{Connection, Hello};

use super::copier::Copier;
use super::extents::ExtentDir;
use super::state::image::Image;
use super::state::machine::{Head, Mount, Store};
use super::state::{answers, check};
use crate::model::change::{Command, CopyId, Denial, Done, ExtentId};
use crate::model::limits::{ASKS_MAX, COMMANDS_MAX};
use crate::model::service::{Fetch, MountStatus, Refusal, StoreAnswer, StoreService, StoreStatus};
use crate::program::PROGRAM;

/// Starts a member of the store.
pub(crate) async fn start(settings: MemberSettings) -> Result<Member, ServeError> {
    let NodeSettings { members, data_dir, tls, .. } = settings.node.clone();
    let mounts = |member: &mut Member| {
        // The replica has already checked the data directory.
        let dir = data_dir.join("extents");
        let problem = |error: io::Error| StartError::Content { dir: dir.clone(), problem: error.to_string() };
        let (extents, handle) = (Arc::new(ExtentDir::open(&dir).map_err(problem)?), member.handle().clone());
        let endpoints = members.into_iter().map(|(_, endpoint, _)| endpoint).collect();
        let copier = Arc::new(Copier::new(handle.clone(), Arc::clone(&extents), endpoints, tls));
        member.spawn(Arc::clone(&copier).run());
        Ok(Mounts { service: Service { handle, extents, copier }, connections: Arc::clone(member.counters()) })
    };
    Member::start(&PROGRAM, settings, Store::default(), StoreFamilies, mounts).await
}

rsm_service::families! {
    MOUNTS: Gauge "mounts" "Mounts of the file system.";
    MEMORY: Gauge "memory_used_bytes" "Space that the file system uses in the memory of the member.";
    DISK: Gauge "disk_used_bytes" "Data of large files on the disk of the member.";
}

/// The metrics of the store.
struct StoreFamilies;

impl Families for StoreFamilies {
    async fn report(&self, page: &mut Page, handle: Option<&Handle>) {
        let Some(handle) = handle else { return };
        let look = |store: &mut Store| (store.head().mounts.len(), store.image().used());
        if let Some((mounts, used)) = handle.visit(look).await {
            page.value(&MOUNTS, mounts);
            page.value(&MEMORY, used.memory);
            page.value(&DISK, used.disk);
        }
    }
}

/// Serves the connections of mounts.
struct Mounts {
    service: Service,
    connections: Arc<ConnectionCounters>,
}

impl Clients for Mounts {
    async fn serve(self: &Arc<Self>, connection: Connection, _: Hello) {
        let execute = |request: InFlightRequest<_, _>, _| request.execute(self.service.clone().serve());
        serve_calls(connection, &self.connections, execute).await;
    }
}

/// The handler of one request.
#[derive(Clone)]
struct Service {
    handle: Handle,
    extents: Arc<ExtentDir>,
    copier: Arc<Copier>,
}

impl StoreService for Service {
    async fn execute(self, _: Context, commands: Vec<Bytes>) -> Result<Vec<Result<Done, Denial>>, Refusal> {
        // `rsm` would answer a large command as if it were busy, and the mount would repeat it for ever.
        if commands.len() > COMMANDS_MAX || commands.iter().any(|command| command.len() > COMMAND_MAX_BYTES) {
            return Err(Refusal::TooLarge);
        }
        let commands = commands.into_iter().map(Vec::from).collect();
        self.handle.submit_all(commands).await.into_iter().map(done).collect()
    }

    async fn fetch(self, _: Context, fetch: Fetch) -> Result<Vec<StoreAnswer>, Refusal> {
        if fetch.asks.len() > ASKS_MAX || fetch.locks.len() > ASKS_MAX {
            return Err(Refusal::TooLarge);
        }
        let claim = Command::Claim { mount: fetch.mount, locks: fetch.locks };
        let (head, image) = self.state_after(&claim).await?;
        answers::answer(&head, &image, fetch.asks).ok_or(Refusal::TooLarge)
    }

    async fn put_extent(self, _: Context, extent: ExtentId, data: Bytes) -> Result<(CopyId, u64), String> {
        let put = move || {
            self.extents.put(extent, &data).map_err(|error| error.to_string())?;
            Ok((self.extents.id(), self.extents.free_bytes()))
        };
        tokio::task::spawn_blocking(put).await.unwrap_or_else(|bug| Err(bug.to_string()))
    }

    async fn get_extent(self, _: Context, extent: ExtentId, first: u32, count: u32) -> Option<Bytes> {
        tokio::task::spawn_blocking(move || self.extents.get(extent, first, count)).await.unwrap_or(None)
    }

    async fn check(self, _: Context) -> Result<Vec<String>, Refusal> {
        // Removes no mount, because no session has this number.
        let nothing = Command::Remove { locks: 0, session: 0 };
        let (_, image) = self.state_after(&nothing).await?;
        // The check takes seconds for a full file system, and this thread serves all connections.
        tokio::task::spawn_blocking(move || check::check(&image)).await.map_err(|_| Refusal::Unavailable)
    }

    async fn status(self, _: Context) -> StoreStatus {
        let status = self.handle.status();
        let look = |store: &mut Store| {
            let status = |mount: &Mount| MountStatus { session: mount.session, place: mount.place.clone() };
            (store.image().used(), store.head().locks, store.head().mounts.values().map(status).collect())
        };
        let (used, locks, mounts) = self.handle.visit(look).await.unwrap_or_default();
        StoreStatus {
            member: self.handle.member().0,
            is_primary: status.is_primary && status.serving,
            is_serving: status.serving,
            used,
            members: status.view.as_ref().map_or(0, |view| view.slots.len() as u64),
            locks,
            missing_extents: self.copier.missing(),
            free_bytes: self.extents.free_bytes(),
            mounts,
        }
    }
}

impl Service {
    /// Executes a command and returns the state after it. Only the present primary can execute a
    /// command, so the state includes everything that was executed before the request.
    async fn state_after(&self, command: &Command) -> Result<(Head, Image), Refusal> {
        let command = postcard::to_stdvec(command).map_err(|_| Refusal::TooLarge)?;
        done(self.handle.submit(command, false).await)?.map_err(Refusal::Denied)?;
        let look = |store: &mut Store| (store.head().clone(), store.image().clone());
        self.handle.visit(look).await.ok_or(Refusal::Unavailable)
    }
}

/// The result of an executed command.
fn done(answer: Result<Vec<u8>, Rejection>) -> Result<Result<Done, Denial>, Refusal> {
    match answer {
        Ok(answer) => postcard::from_bytes(&answer).map_err(|_| Refusal::Unknown),
        Err(Rejection::NotPrimary { hint }) => Err(Refusal::NotPrimary { hint }),
        Err(Rejection::ViewChanging | Rejection::Busy) => Err(Refusal::Unavailable),
        Err(Rejection::Unknown) => Err(Refusal::Unknown),
    }
}
