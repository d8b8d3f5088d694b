//! One member: its sockets, its replica, and the tasks around them.
//!
//! The address is bound before the store is opened, so a second process with the same address never touches the store.
//! Requests are answered once the store is open. When the member stops, the replica first hands over if it is the
//! primary, and then closes its store. Requests already in progress are still answered in the meantime.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use rsm::{Application, Handle, Kind, MemberId, Node, NodeSettings, StartError};
use tokio::runtime;
use tokio::task::JoinSet;
use wire::{Endpoint, Listener};

use crate::connections::{ServerState, accept_all};
use crate::credentials::watch_files;
use crate::expiry::warn_about_expiry;
use crate::status::MemberWatch;
use crate::store_files::StoreFiles;
use crate::telemetry::metrics::{Probe, serve_requests};
use crate::{Clients, Collector, ConnectionCounters, Families, LogFormat, NetworkThreads, Program};

/// Settings of a member.
#[derive(Clone, Debug)]
pub struct MemberSettings {
    /// Settings of the replica.
    pub node: NodeSettings,
    /// Address to listen on.
    pub listen: Endpoint,
    /// Allows connections from other hosts without TLS, and therefore without encryption or authentication.
    pub listen_anywhere: bool,
    /// Address for `GET /metrics`, `/healthz` and `/readyz`, which need no authentication.
    pub metrics_listen: Option<Endpoint>,
    /// Format of the log on stderr.
    pub log_format: LogFormat,
    /// Collector for spans.
    pub otlp_endpoint: Option<Collector>,
    /// Address on which tests set break points.
    #[cfg(feature = "break-points")]
    pub test_control: Option<Endpoint>,
}

/// Why a member failed to start. It displays as a one-line message that says what to do. No data was overwritten.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The address cannot be bound.
    #[error("cannot listen on {endpoint}: {}", listen_advice(error))]
    Listen {
        /// The address.
        endpoint: Endpoint,
        /// The system's error.
        error: io::Error,
    },
    /// Other hosts can connect to the address, but there is no TLS.
    #[error(
        "refusing to listen on {address} without TLS, because other hosts could connect; configure TLS \
         (--tls-cert), use a loopback address, or allow unauthenticated access with --insecure-listen-anywhere"
    )]
    NotLoopback {
        /// The address.
        address: SocketAddr,
    },
    /// The replica failed to start.
    #[error("{0}")]
    Start(#[from] StartError),
    /// The system cannot start a thread.
    #[error("cannot start a thread: {0}; check the limits on processes and memory")]
    Thread(io::Error),
}

impl ServeError {
    /// Returns whether retrying later could succeed without a configuration change.
    pub fn is_temporary(&self) -> bool {
        match self {
            ServeError::Start(error) => error.is_disk_full(),
            // A name server or an address may come up late. Name lookup failures have no error number.
            ServeError::Listen { error, .. } => match error.kind() {
                io::ErrorKind::AddrNotAvailable => true,
                io::ErrorKind::InvalidInput | io::ErrorKind::AlreadyExists => false,
                _ => error.raw_os_error().is_none(),
            },
            ServeError::Thread(_) => true,
            ServeError::NotLoopback { .. } => false,
        }
    }

    pub(crate) fn is_address_in_use(&self) -> bool {
        matches!(self, ServeError::Listen { error, .. } if error.kind() == io::ErrorKind::AddrInUse)
    }
}

impl MemberSettings {
    /// Checks a numeric client address before it is bound. A host name's address is known only after binding.
    ///
    /// # Errors
    /// Fails if the member would not start with this address.
    pub fn check_listen(&self, listen: &Endpoint) -> Result<(), ServeError> {
        match listen {
            Endpoint::Tcp(text) => {
                text.parse().map_or(Ok(()), |address| check_exposure(address, self.allows_other_hosts()))
            }
            Endpoint::Unix(_) => Ok(()),
        }
    }

    /// Returns whether other hosts may connect.
    fn allows_other_hosts(&self) -> bool {
        self.listen_anywhere || self.node.tls.is_some()
    }
}

/// A running member. Use it within the runtime in which it was started. Dropping it stops the member as if it had
/// crashed.
#[derive(Debug)]
pub struct Member {
    handle: Handle,
    node: Node,
    address: Option<SocketAddr>,
    watch: Arc<MemberWatch>,
    counters: Arc<ConnectionCounters>,
    tasks: JoinSet<()>,
    pub(crate) network: NetworkThreads,
}

impl Member {
    /// Binds the addresses, opens the store, and starts the member in the current runtime. Once the store is open,
    /// `clients` creates the handler for client connections. On `forward_listen`, this member relays clients to the
    /// primary.
    ///
    /// # Errors
    /// See [`ServeError`].
    pub async fn start<C: Clients>(
        program: &Program,
        settings: MemberSettings,
        forward_listen: Option<Endpoint>,
        application: impl Application,
        families: impl Families,
        clients: impl FnOnce(&mut Member) -> Result<C, ServeError>,
    ) -> Result<Member, ServeError> {
        let allows_other_hosts = settings.allows_other_hosts();
        let MemberSettings { node: node_settings, listen, metrics_listen, .. } = settings;
        let tls = node_settings.tls.clone();

        // The sockets come first, so that a second process with the same address never touches the store.
        let mut listener = bind(&listen, allows_other_hosts).await?;
        // `close_first` makes the kernel close the listener before the clients' connections if this process is killed.
        // Otherwise a client could reconnect to the dying process.
        listener.close_first();
        let forward_listener = match &forward_listen {
            Some(endpoint) => Some(bind(endpoint, allows_other_hosts).await?),
            None => None,
        };
        // Metrics and health checks need no authentication, so other hosts may always connect.
        let metrics_listener = match &metrics_listen {
            Some(endpoint) => Some(bind(endpoint, true).await?),
            None => None,
        };
        let address = listener.address();
        // One address that other hosts can reach is enough.
        if let Some(bound) = listener.addresses().min_by_key(|address| address.ip().is_loopback())
            && let Some(warning) = reachability_warning(&listen, bound, &node_settings.members)
        {
            tracing::warn!("{warning}");
        }

        // The probe answers metrics and health requests. It is given the replica's handle once the store is open.
        let watch = MemberWatch::start(node_settings.durability);
        let counters = Arc::new(ConnectionCounters::default());
        let probe = Arc::new(Probe {
            prefix: program.metrics,
            member: node_settings.member,
            cluster: node_settings.cluster.clone(),
            counters: Arc::clone(&counters),
            watch: Arc::clone(&watch),
            started_at: SystemTime::now(),
            tls: tls.clone(),
            handle: OnceLock::new(),
            families,
        });
        let mut tasks = JoinSet::new();
        if let Some(listener) = metrics_listener {
            tasks.spawn(serve_requests(listener, Arc::clone(&probe)));
        }

        let (files, node, handle) = open_store(node_settings, application).await?;
        probe.handle.get_or_init(|| handle.clone());
        tasks.spawn(files.follow(handle.clone(), Arc::clone(&watch)));

        // The member begins without network threads. `clients` can start some with `start_network_threads`.
        let network = NetworkThreads::start(0).map_err(ServeError::Thread)?;
        let mut member = Member { handle, node, address, watch, counters, tasks, network };
        let clients = Arc::new(clients(&mut member)?);
        member.spawn(watch_files(tls.clone(), Arc::clone(&clients)));
        // The operator gets a daily warning when the certificate is about to expire.
        if let Some(tls) = &tls {
            member.spawn(warn_about_expiry(tls.clone()));
        }
        member.spawn(accept_all(listener, forward_listener, Arc::new(ServerState::new(&member, tls, clients))));

        let Member { handle, watch, .. } = &member;
        let mode = watch.mode();
        let durability = handle.durability();
        let writer = if handle.is_inline() { "inline" } else { "thread" };
        tracing::info!(member = handle.member().0, %listen, mode, durability, writer, "listening");
        Ok(member)
    }

    /// Returns the bound address, or `None` for a local socket.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the replica.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Returns what this member knows about the others.
    pub fn watch(&self) -> &Arc<MemberWatch> {
        &self.watch
    }

    /// Returns the connection counters.
    pub fn counters(&self) -> &Arc<ConnectionCounters> {
        &self.counters
    }

    /// Serves clients on this many additional threads. It takes effect only when called from the `clients` function of
    /// [`Member::start`].
    ///
    /// # Errors
    /// Fails if the system cannot start a thread.
    pub fn start_network_threads(&mut self, count: usize) -> Result<NetworkThreads, ServeError> {
        self.network = NetworkThreads::start(count).map_err(ServeError::Thread)?;
        tracing::info!(count, "network threads started");
        Ok(self.network.clone())
    }

    /// Spawns a task that stops with the member.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Waits until the member stops on its own.
    ///
    /// # Errors
    /// Returns a one-line reason if the member cannot continue.
    pub async fn wait(&self) -> Result<(), String> {
        self.node.wait().await
    }

    /// Stops the member: hands over if this is the primary, then closes the store.
    pub async fn stop(mut self) {
        self.handle.stop().await;
        self.tasks.shutdown().await;
    }
}

/// Opens the store and starts the replica, whose links to other members use the current runtime.
async fn open_store(
    settings: NodeSettings,
    application: impl Application,
) -> Result<(StoreFiles, Node, Handle), StartError> {
    let links = runtime::Handle::current();
    // Use a separate thread, because opening a large store is slow and the member must answer health checks in the
    // meantime.
    let opening = tokio::task::spawn_blocking(move || {
        let files = settings.store_files();
        let (node, handle) = Node::start(settings, application, links)?;
        Ok::<_, StartError>((StoreFiles::new(handle.identity(), files), node, handle))
    });
    opening.await.unwrap_or_else(|bug| std::panic::resume_unwind(bug.into_panic()))
}

/// Listens on the endpoint. Fails if other hosts can connect to it, unless `anywhere` allows that.
async fn bind(endpoint: &Endpoint, anywhere: bool) -> Result<Listener, ServeError> {
    let listener = Listener::bind(endpoint).await;
    let listener = listener.map_err(|error| ServeError::Listen { endpoint: endpoint.clone(), error })?;
    listener.addresses().try_for_each(|address| check_exposure(address, anywhere))?;
    Ok(listener)
}

fn check_exposure(address: SocketAddr, anywhere: bool) -> Result<(), ServeError> {
    if address.ip().is_loopback() || anywhere { Ok(()) } else { Err(ServeError::NotLoopback { address }) }
}

fn listen_advice(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "the address is in use; stop the process that uses it, or choose another address".into()
        }
        io::ErrorKind::AddrNotAvailable => {
            "this host has no interface with that address; use one of its own addresses".into()
        }
        io::ErrorKind::PermissionDenied => "permission denied; choose a port above 1023, or another path".into(),
        _ => error.to_string(),
    }
}

fn host(endpoint: &Endpoint) -> Option<String> {
    match endpoint {
        Endpoint::Tcp(address) => address.rsplit_once(':').map(|(host, _)| host.to_owned()),
        Endpoint::Unix(_) => None,
    }
}

/// Returns a warning if the member list has a wildcard address such as 0.0.0.0. Other hosts cannot
/// connect to it.
pub(crate) fn wildcard_address_warning(members: &[(MemberId, Endpoint, Kind)]) -> Option<String> {
    let is_wildcard = |endpoint: &Endpoint| host(endpoint).is_some_and(|host| host == "0.0.0.0" || host == "[::]");
    let (id, endpoint, _) = members.iter().find(|(_, endpoint, _)| is_wildcard(endpoint))?;
    (members.len() > 1).then(|| {
        format!(
            "other hosts cannot connect to {endpoint}; put the real address of member {id} in the member list, and \
             set --listen to {endpoint}"
        )
    })
}

/// Returns a warning if other hosts cannot reach a member, either because the member list has a wildcard address, or
/// because this member's host name resolves to a loopback address on its own host. Debian and Ubuntu put such a line in
/// /etc/hosts.
fn reachability_warning(
    listen: &Endpoint,
    bound: SocketAddr,
    members: &[(MemberId, Endpoint, Kind)],
) -> Option<String> {
    if let Some(warning) = wildcard_address_warning(members) {
        return Some(warning);
    }

    let own = host(listen)?;
    // With a numeric address or "localhost", loopback is intentional. IPv6 addresses are in brackets.
    let is_name = own.parse::<IpAddr>().is_err() && !own.starts_with('[') && own != "localhost";
    let has_other_hosts = members.iter().any(|(_, endpoint, _)| host(endpoint).is_some_and(|other| other != own));
    if is_name && bound.ip().is_loopback() && has_other_hosts {
        return Some(format!(
            "{own} resolves to {} on this host, so other hosts cannot connect; correct /etc/hosts, or set --listen to \
             the host's address",
            bound.ip()
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresolved_name_or_unassigned_address_is_transient_but_an_address_in_use_is_not() {
        let is_temporary = |error| {
            let endpoint = "host:7101".parse().expect("an endpoint");
            ServeError::Listen { endpoint, error }.is_temporary()
        };
        assert!(is_temporary(io::Error::other("failed to look it up")));
        assert!(!is_temporary(io::Error::from(io::ErrorKind::InvalidInput)));
        let in_use = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = in_use.local_addr().expect("an address");
        assert!(!is_temporary(std::net::TcpListener::bind(address).expect_err("it is in use")));
        let late = io::Error::from_raw_os_error(rustix::io::Errno::ADDRNOTAVAIL.raw_os_error());
        assert!(is_temporary(late));
    }

    #[test]
    fn an_address_that_members_on_other_hosts_cannot_reach_is_reported() {
        let warning = |listen: &str, bound: &str, others: &str| {
            let endpoint = |text: &str| text.parse::<Endpoint>().expect("an endpoint");
            let members =
                [(MemberId(1), endpoint(listen), Kind::Replica), (MemberId(2), endpoint(others), Kind::Replica)];
            reachability_warning(&endpoint(listen), bound.parse().expect("an address"), &members)
        };
        let line = warning("db-1:7101", "127.0.1.1:7101", "db-2:7101").expect("a warning");
        assert!(line.contains("db-1 resolves to 127.0.1.1 on this host"), "{line}");
        let line = warning("0.0.0.0:7101", "0.0.0.0:7101", "10.0.0.2:7101").expect("a warning");
        assert!(line.contains("address of member 1"), "{line}");
        assert_eq!(warning("db-1:7101", "10.0.0.1:7101", "db-2:7101"), None);
        assert_eq!(warning("db-1:7101", "127.0.1.1:7101", "db-1:7102"), None);
        assert_eq!(warning("localhost:7101", "127.0.0.1:7101", "127.0.0.1:7102"), None);
        assert_eq!(warning("127.0.0.1:7101", "127.0.0.1:7101", "127.0.0.2:7102"), None);
    }
}
