//! One lock server: a member, with the threads and tasks that locks need.

use std::net::SocketAddr;
use std::sync::Arc;

use lock_protocol::About;
use rsm::Handle;
use rsm_service::{BootstrapPolicy, Member, MemberSettings, ServeError};
use tokio::runtime;
use tokio::sync::{Semaphore, watch};

use crate::core::primary::{Retryer, Revoker};
use crate::shell::address::warn_if_moved;
use crate::shell::application::{EffectSinks, LockApplication, StateSummary, raise_level};
use crate::shell::backup::Backups;
use crate::shell::bindings::Bindings;
use crate::shell::callbacks::Callbacks;
use crate::shell::duty;
use crate::shell::edge::limits::seats::Seats;
use crate::shell::edge::limits::usage::Resources;
use crate::shell::edge::rounds::AllRounds;
use crate::shell::edge::{ATTACHES_MAX, Edge, QUERIES_MAX};
use crate::shell::hand_overs::hand_over_when_due;
use crate::shell::history::History;
use crate::shell::metrics::{BackupFile, Counters, LockFamilies, count_after_replay};
use crate::shell::old_members::OldMemberWatch;
use crate::shell::options::metrics_names::ShownNames;
use crate::shell::options::settings::ResolvedLockSettings;
use crate::shell::outlet::outlet;
use crate::shell::program::PROGRAM;
use crate::shell::retryer::RetryerDuty;
use crate::shell::revoker::RevokerDuty;
use crate::shell::tick::{KeepAlives, TickerTask, sweep};
use crate::shell::watches::Watches;

/// A running lock server without an access rules file. Use it within the runtime that it was started in. Dropping it
/// stops the server as if it had crashed.
#[derive(Debug)]
pub struct Server(Member);

impl Server {
    /// Binds the addresses, opens the store, and starts the server in the current runtime. It is meant for tests and
    /// benchmarks, so it behaves as with `auto-init`.
    ///
    /// # Errors
    /// See [`ServeError`].
    pub async fn start(settings: MemberSettings) -> Result<Server, ServeError> {
        start(
            settings,
            ResolvedLockSettings { bootstrap: BootstrapPolicy::Automatic, ..ResolvedLockSettings::default() },
        )
        .await
        .map(Server)
    }

    /// Returns the bound address, or `None` for a local socket.
    pub fn address(&self) -> Option<SocketAddr> {
        self.0.address()
    }

    /// Returns the replica.
    pub fn handle(&self) -> &Handle {
        self.0.handle()
    }

    /// Waits until the server stops on its own.
    ///
    /// # Errors
    /// Fails with a one-line message if the server cannot continue.
    pub async fn wait(&self) -> Result<(), String> {
        self.0.wait().await
    }

    /// Stops the server: hands over if this is the primary, then closes the store.
    pub async fn stop(self) {
        self.0.stop().await;
    }
}

/// Starts a lock server, which has three parts: the application with the lock table, the metrics, and the [`Edge`] that
/// serves client connections.
pub(crate) async fn start(settings: MemberSettings, admission: ResolvedLockSettings) -> Result<Member, ServeError> {
    let ResolvedLockSettings { access, network_threads, history, bootstrap, table } = admission;
    let history = History::start(&settings.node.data_dir, history).map_err(ServeError::Thread)?;
    // The seats limit the number of connections with sessions.
    let seats = Seats::new(table.max_connections.map(usize::from), rsm_service::connections_max());
    let own_entry = settings.node.members.iter().find(|(member, ..)| *member == settings.node.member);
    let own_addresses = own_entry.map(|(_, endpoint, _)| (endpoint.clone(), settings.listen.clone()));
    let cluster = settings.node.cluster.clone();
    let tls = settings.node.tls.clone();

    // The application runs on the replica thread. It publishes a summary of its state, and sends events to
    // the revoker and the retryer, which notify clients of revokes and grants.
    let (pulse_sender, state_summary) = watch::channel(StateSummary::default());
    let (revoker, revoker_inlet) = outlet();
    let (retryer, retryer_inlet) = outlet();
    let counters = Arc::new(Counters::new(ShownNames::new(&table)));
    let backup_file = BackupFile::new(table.backup_file.clone());
    let forward_listen = table.forward_listen.clone();
    let preferred = table.preferred_primaries();
    let forwards = forward_listen.is_some();
    let allows_forwarded_spares = table.allows_forwarded_spares();
    let watches = Arc::new(Watches::default());
    let application = LockApplication::new(
        table,
        bootstrap,
        EffectSinks {
            state_summary: pulse_sender,
            revoker: revoker.clone(),
            retryer: retryer.clone(),
            counters: Arc::clone(&counters),
            watches: Arc::clone(&watches),
            history: Arc::clone(&history),
        },
    );

    let resources = Resources::new(&seats, &watches, &revoker, &retryer, access.clone());
    let families = LockFamilies {
        backup_file: Arc::clone(&backup_file),
        counters: Arc::clone(&counters),
        history: Arc::clone(&history),
        jobs: Default::default(),
        state_summary: state_summary.clone(),
        resources: Arc::clone(&resources),
    };

    // The edge and the background tasks need the running replica, so the member calls this closure once it has one.
    let edge = |member: &mut Member| {
        if let Some(access) = &access {
            access.log_warnings();
        }
        // The member's connection counters include the connections that it forwards. They are filled in here, because
        // they exist only once the member listens.
        resources.forwarders.own_counters.get_or_init(|| Arc::clone(member.counters()));
        let handle = member.handle().clone();
        let runtime = runtime::Handle::current();
        let callbacks = Arc::new(Callbacks::new(Arc::clone(&counters)));
        let keep_alives = Arc::new(KeepAlives::default());

        let duty = RevokerDuty {
            core: Revoker::default(),
            handle: handle.clone(),
            runtime,
            callbacks: Arc::clone(&callbacks),
            outlet: revoker.clone(),
        };
        spawn("revoker", move || duty::run(duty, &revoker_inlet))?;
        let duty = RetryerDuty { core: Retryer::default(), callbacks: Arc::clone(&callbacks), outlet: retryer.clone() };
        spawn("retryer", move || duty::run(duty, &retryer_inlet))?;

        if let Some((own, listen)) = own_addresses {
            member.spawn(warn_if_moved(handle.clone(), own, listen));
        }
        member.spawn(raise_level(handle.clone(), state_summary.clone()));
        member.spawn(hand_over_when_due(handle.clone(), preferred.clone(), tls.clone()));
        member.spawn(backup_file.follow());
        member.spawn(Arc::clone(&resources.spares).follow_primary(handle.clone()));
        // Old ops that a restarted member replays must not count as new events in the metrics.
        member.spawn(count_after_replay(handle.clone()));

        let network = member.start_network_threads(network_threads)?;
        let ticker = TickerTask {
            network,
            handle: handle.clone(),
            state_summary: state_summary.clone(),
            keep_alives: Arc::clone(&keep_alives),
            connections: Arc::clone(member.counters()),
        };
        member.spawn(ticker.run());

        let backups = Arc::new(Backups::new(handle.clone(), cluster.clone()));
        member.spawn(backups.track_age());
        // Sweeps free the locks of dead sessions.
        member.spawn(sweep(handle.clone(), state_summary.clone()));
        member.spawn(Arc::clone(&history).keep_sampling(handle.clone()));
        // After a restore, this task asks the members that have not joined whether they are running in another cluster.
        let old_members = OldMemberWatch::new(handle.clone(), state_summary.clone(), tls.clone());
        member.spawn(Arc::clone(&old_members).run());

        Ok(Edge {
            old_members,
            history,
            callbacks,
            about: About { cluster_name: cluster, version: env!("CARGO_PKG_VERSION").to_owned() },
            backups,
            keep_alives,
            counters,
            connections: Arc::clone(member.counters()),
            members: Arc::clone(member.watch()),
            queries: Semaphore::new(QUERIES_MAX),
            state_summary,
            watches,
            revoker,
            retryer,
            tls,
            access,
            owners: Bindings::default(),
            seats,
            resources,
            attaches: Semaphore::new(ATTACHES_MAX),
            rounds: AllRounds::default(),
            refusal_log: Arc::default(),
            preferred,
            forwards,
            allows_forwarded_spares,
            handle,
        })
    };
    Member::start(&PROGRAM, settings, forward_listen, application, families, edge).await
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), ServeError> {
    std::thread::Builder::new().name(name.into()).spawn(work).map(drop).map_err(ServeError::Thread)
}
