//! Client settings.

use std::fmt::{self, Display};
use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lock_client::Revocation;

use crate::engine::{Event, EventKind, Hook, Options, Sessions, Settings};
use crate::hook::HookId;
use crate::{Client, Error, blocking, listener};

type SessionLostCallback = Arc<dyn Fn() + Send + Sync>;

/// Configures a client. Any setting you omit falls back to its `LOCK_` environment variable, if it has one.
#[derive(Clone)]
#[must_use]
pub struct Builder {
    options: Options,
    credentials: Option<String>,
    on_revoke: Option<Arc<dyn Fn(HookId) -> Hook + Send + Sync>>,
    on_session_lost: Option<SessionLostCallback>,
    listener: Option<listener::ListenerFn>,
    is_strict: bool,
}

impl Builder {
    pub(crate) fn new() -> Self {
        let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        let mut name = program.file_name().unwrap_or_default().to_string_lossy().into_owned();
        // The application did not choose this name, so its length must not cause an error.
        while name.len() > lock_client::LockName::MAX_BYTES {
            name.pop();
        }
        Builder {
            options: Options { name, ..Options::default() },
            credentials: None,
            on_revoke: None,
            on_session_lost: None,
            listener: None,
            is_strict: false,
        }
    }

    /// Sets the members' addresses, each as `HOST:PORT` or `unix:PATH`. Default: `LOCK_ENDPOINTS` if set, otherwise the
    /// addresses of `lock-server dev`.
    pub fn endpoints(mut self, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.options.endpoints = Some(endpoints.into_iter().map(Into::into).collect::<Vec<_>>().join(","));
        self
    }

    /// Sets the holder name that operators see, of at most 255 bytes. Default: the binary's name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.options.name = name.into();
        self
    }

    /// Sets how long locks remain held if the client is cut off or crashes. Default: 15 s.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.options.lease_s = Some(lease.as_secs_f64());
        self
    }

    /// Sets how much longer exclusive locks stay blocked after the session expires. Use it for resources that cannot
    /// check fencing tokens. Default: none.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.options.lock_delay_s = Some(delay.as_secs_f64());
        self
    }

    /// Limits the search for a primary when opening a session. Default: 10 s, or the call's timeout or grace period.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout_s = Some(timeout.as_secs_f64());
        self
    }

    /// Controls whether the client keeps a released lock cached until another client wants it.
    ///
    /// By default, only hot locks are cached, and only briefly. With `true`, all locks are cached, and acquisitions of
    /// a cached lock share a fencing token. `false` disables caching.
    pub fn cache(mut self, cache: bool) -> Self {
        self.options.cache = Some(cache);
        self
    }

    /// Sets the endpoints and all TLS settings from the line in the `credentials` file that `lock-server setup` writes.
    /// Other settings take precedence. Default: `LOCK_CREDENTIALS`.
    pub fn credentials(mut self, line: impl Into<String>) -> Self {
        self.credentials = Some(line.into());
        self
    }

    /// Sets the client's certificate file. Without one, TLS is off. Default: `LOCK_TLS_CERT`.
    pub fn tls_cert(mut self, file: impl Into<PathBuf>) -> Self {
        self.options.tls_cert = Some(file.into());
        self
    }

    /// Sets the client's private key file. Default: `LOCK_TLS_KEY`.
    pub fn tls_key(mut self, file: impl Into<PathBuf>) -> Self {
        self.options.tls_key = Some(file.into());
        self
    }

    /// Sets the CA file for verifying members' certificates. Default: `LOCK_TLS_CA`.
    pub fn tls_ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.options.tls_ca = Some(file.into());
        self
    }

    /// Sets the cluster name expected in members' certificates. Default: `LOCK_TLS_CLUSTER`, then `plumeria`.
    pub fn tls_cluster(mut self, name: impl Into<String>) -> Self {
        self.options.tls_cluster = Some(name.into());
        self
    }

    /// Sets the revoke hook, which flushes the data a lock protects before the client gives the lock back. This enables
    /// caching, unless you disable it with [`Builder::cache`].
    ///
    /// The hook runs on a client thread, in a tokio runtime. If it fails, panics or takes more than 10 s, the client
    /// keeps the lock and retries the hook. If the lease expires, the hook's future is dropped. Acquiring a lock from
    /// the same client, or closing it, fails immediately inside the hook.
    pub fn on_revoke<Fut, E>(mut self, hook: impl Fn(Revocation) -> Fut + Send + Sync + 'static) -> Self
    where
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        let hook = Arc::new(hook);
        self.options.has_revoke_hook = true;
        self.on_revoke = Some(Arc::new(move |id: HookId| id.wrap(Arc::clone(&hook))));
        self
    }

    /// Like [`Builder::on_revoke`], but for a blocking hook. The client cannot cancel it, so the hook must limit each
    /// write to [`Revocation::valid_for`].
    pub fn on_revoke_blocking<E: Display>(
        self,
        hook: impl Fn(Revocation) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self {
        self.on_revoke(move |revocation| ready(hook(revocation).map_err(|error| error.to_string())))
    }

    /// Sets a callback that runs on a new thread, once for each session that the cluster terminates. All of that
    /// session's locks are lost, and the client's next call opens a new session.
    pub fn on_session_lost(mut self, notice: impl Fn() + Send + Sync + 'static) -> Self {
        self.on_session_lost = Some(Arc::new(notice));
        self
    }

    /// Sets a callback that receives every finished acquisition and state change, in order, on a dedicated thread. If
    /// it falls 10,000 events behind, some are dropped. [`listener::trace`] forwards them to `tracing`.
    pub fn listener(mut self, listener: impl Fn(&listener::Event) + Send + Sync + 'static) -> Self {
        self.listener = Some(Arc::new(listener));
        self
    }

    /// Enables strict mode, for tests. A [fenced closure](crate::sql) that never uses its transaction then fails,
    /// instead of causing a warning.
    pub fn strict(mut self, strict: bool) -> Self {
        self.is_strict = strict;
        self
    }

    /// Creates the client, which connects on first use.
    ///
    /// # Errors
    /// Fails if a setting or environment variable is invalid or out of range, or if a TLS file cannot be read.
    pub fn build(self) -> Result<Client, Error> {
        let Builder { options, credentials, on_revoke, on_session_lost, listener, is_strict } = self;
        let settings = Settings::with_credentials(&options, credentials.as_deref())?;
        let settings = Arc::new(settings.with_listener(listener.is_some()));
        let hook_id = on_revoke.as_ref().map(|_| HookId::new());
        let hook = on_revoke.zip(hook_id).map(|(make, id)| make(id));
        let log = Box::new(move |event| on_event(&event, on_session_lost.as_ref()));
        let sessions = Sessions::new(settings, hook, log);
        let listening = listener.map(|listener| listener::start(listener, sessions.observed())).transpose()?;
        Ok(Client::of(sessions, hook_id, listening, is_strict))
    }

    /// Like [`Builder::build`], but creates a blocking client.
    ///
    /// # Errors
    /// See [`Builder::build`].
    pub fn build_blocking(self) -> Result<blocking::Client, Error> {
        self.build().map(blocking::Client::from)
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The other options have not been validated yet, so they could contain a secret.
        f.debug_struct("Builder").field("name", &self.options.name).finish_non_exhaustive()
    }
}

fn on_event(Event { kind, message }: &Event, on_session_lost: Option<&SessionLostCallback>) {
    if kind.is_warning() {
        tracing::warn!(target: "plumeria", event = kind.as_str(), "{message}");
    } else {
        tracing::info!(target: "plumeria", event = kind.as_str(), "{message}");
    }
    // The thread that reports an event may be the one that renews the lease, so it must not run application code.
    if let (EventKind::Lost, Some(notice)) = (kind, on_session_lost.cloned())
        && let Err(error) = std::thread::Builder::new().name("plumeria-notice".to_owned()).spawn(move || notice())
    {
        tracing::error!(
            target: "plumeria", %error,
            "cannot start a thread for on_session_lost, so it was not called; check the process's limits"
        );
    }
}
