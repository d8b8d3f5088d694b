//! `lock-server dev`: a cluster of real processes on this host.
//!
//! The members run the same binary as in production, each with its own process and directory.
//!
//! Members report their addresses to clients, and none of those addresses may lead a client to another cluster. A
//! container's TCP address could do that from outside the container, because ports can be remapped. With
//! `--insecure-listen-anywhere`, the members therefore use Unix sockets, and this process forwards one port to the
//! primary.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lock_protocol::{LockServiceClient, MemberStatus};
use rsm_service::{DataDir, Processes, StopSignals, endpoints, free_ports, is_in_memory, own_directory, shell};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use wire::{Endpoint, Hello, Role};

use crate::shell::options::flags::DevFlags;
use crate::shell::program::PROGRAM;
use crate::shell::program::open_port::{OpenPort, Upstream};
use crate::shell::program::web_page::WebPage;

/// How long to wait for a member to become active.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a member's status is polled.
const POLL: Duration = Duration::from_millis(20);
/// Timeout for a member's status.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// File in the data directory that records the flags of the first start in which all members became active.
const FIRST_FLAGS_FILE: &str = "first-flags";

struct Cluster {
    dir: PathBuf,
    /// Addresses of the members.
    endpoints: Vec<Endpoint>,
    /// The port that other hosts can reach.
    open_port: Option<u16>,
    /// Addresses for metrics and health. Empty if there are none.
    metrics: Vec<Endpoint>,
    processes: Processes,
    volatile: bool,
}

/// Runs the cluster until a signal arrives or the `--exec` command exits.
pub(crate) async fn run(flags: DevFlags) -> ExitCode {
    match start_and_watch(&flags).await {
        Ok(exit) => exit,
        Err(line) => PROGRAM.complain(&line),
    }
}

/// Chooses the addresses and the directory, and runs the cluster. Stops all members at the end, even after an error.
async fn start_and_watch(flags: &DevFlags) -> Result<ExitCode, String> {
    let mut signals = StopSignals::new()?;
    if flags.base_port == 0 && flags.data_dir.is_some() {
        return Err(
            "--base-port 0 picks new ports at each start, but the members in --data-dir keep their old ones; choose a \
             fixed port"
                .into(),
        );
    }

    // Keep the listeners open until all ports have been found, so that they are all different.
    let (open_port, ports) = if flags.insecure_listen_anywhere {
        let problem = |error| format!("cannot listen on port {}: {error}; choose another --base-port", flags.base_port);
        (Some(OpenPort::bind(flags.base_port).await.map_err(problem)?), Vec::new())
    } else {
        (None, free_ports("--base-port", flags.base_port, flags.replicas)?)
    };
    let metrics_ports = match flags.metrics_base_port {
        Some(first) => free_ports("--metrics-base-port", first, flags.replicas)?,
        None => Vec::new(),
    };
    let metrics = endpoints(&metrics_ports)?;
    let mut endpoints = endpoints(&ports)?;
    // The members bind these ports themselves.
    drop((ports, metrics_ports));

    let dir = DataDir::new(&PROGRAM, "--data-dir", flags.data_dir.as_deref())?;
    if open_port.is_some() {
        endpoints.extend((1..=flags.replicas).map(|id| Endpoint::Unix(dir.path().join(format!("{id}.sock")))));
    }

    let mut cluster = Cluster {
        dir: dir.path().to_owned(),
        endpoints,
        open_port: open_port.as_ref().map(|port| port.number),
        metrics,
        processes: Processes::new(&dir)?,
        // Members accept a directory in memory only with `--allow-volatile`.
        volatile: is_in_memory(dir.path()),
    };
    let result = cluster.run(flags, open_port, &mut signals).await;
    cluster.processes.stop().await;
    result
}

impl Cluster {
    /// Starts the members and waits until all are active. Then executes `--control` commands, runs the `--exec`
    /// command, or prints instructions and waits for a signal. Returns the exit code for `dev`.
    async fn run(
        &mut self,
        flags: &DevFlags,
        open_port: Option<OpenPort>,
        signals: &mut StopSignals,
    ) -> Result<ExitCode, String> {
        self.warn_about_changed_flags(flags);
        for id in 1..=self.endpoints.len() {
            let mut arguments = self.arguments(id);
            arguments.extend(flags.tokens.map(|tokens| format!("--tokens={tokens}")));
            self.processes.start(&PROGRAM, &format!("member {id}"), arguments)?;
        }
        let statuses = tokio::select! {
            statuses = self.wait_until_all_serve() => statuses?,
            status = signals.next() => return Ok(status),
        };
        self.record_first_flags(flags)?;

        if let Some(open_port) = open_port {
            let members = self.endpoints.clone();
            open_port.forward(Upstream::Member, move || socket_of_primary(members.clone()));
        }

        if flags.control {
            return tokio::select! {
                ended = self.run_control_commands(flags.restart) => ended.map(|()| ExitCode::SUCCESS),
                _ = signals.next() => Ok(ExitCode::SUCCESS),
            };
        }
        if let Some(command) = &flags.exec {
            let mut exec = shell(command);
            // Inherited credentials belong to another cluster.
            exec.env("LOCK_ENDPOINTS", self.lock_endpoints()).env_remove(wire::credentials::VARIABLE);
            return self.processes.watch(signals, Some(exec), flags.restart).await;
        }

        // The cluster keeps running even if the page fails to start. The page's process exits when `page` is dropped.
        let page = WebPage::start(&self.lock_endpoints(), &self.dir, flags).await;
        PROGRAM.announce(&self.instructions(&statuses, page.as_ref()));
        let result = self.processes.watch(signals, None, flags.restart).await;
        drop(page);
        result
    }

    /// The flags that determine the number of members and their addresses.
    fn member_list_flags(&self, flags: &DevFlags) -> String {
        if flags.insecure_listen_anywhere {
            format!("--replicas {} --insecure-listen-anywhere --data-dir {}", flags.replicas, self.dir.display())
        } else {
            format!("--replicas {} --base-port {}", flags.replicas, flags.base_port)
        }
    }

    fn record_first_flags(&self, flags: &DevFlags) -> Result<(), String> {
        let file = self.dir.join(FIRST_FLAGS_FILE);
        if file.exists() {
            return Ok(());
        }
        std::fs::write(&file, self.member_list_flags(flags)).map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Changed flags are not an error, because a majority of the members may still be able to serve.
    fn warn_about_changed_flags(&self, flags: &DevFlags) {
        let current = self.member_list_flags(flags);
        if let Ok(first) = std::fs::read_to_string(self.dir.join(FIRST_FLAGS_FILE))
            && first != current
        {
            PROGRAM.warn(&format!(
                "the cluster in {} was created with '{first}' and keeps its member list, so it may not work with \
                 '{current}'; use the earlier flags or an empty --data-dir",
                self.dir.display()
            ));
        }
    }

    /// Executes `--control` commands until stdin is closed.
    async fn run_control_commands(&mut self, restart: bool) -> Result<(), String> {
        // A read from stdin blocks and cannot be cancelled, so it gets a thread outside the runtime.
        let (sender, mut lines) = mpsc::channel(1);
        let read =
            move || std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line));
        std::thread::Builder::new().spawn(read).map_err(|error| format!("cannot read stdin: {error}"))?;

        // The controlling process reads the addresses first, and then one line per command.
        PROGRAM.announce(&format!("{}\n", self.lock_endpoints()));
        loop {
            tokio::select! {
                line = lines.recv() => {
                    let Some(line) = line else { return Ok(()) };
                    let answer = match self.execute(&line).await {
                        Ok(()) => "ok\n".to_owned(),
                        Err(problem) => format!("error {problem}\n"),
                    };
                    PROGRAM.announce(&answer);
                }
                (index, how) = self.processes.wait_for_next_exit() => self.processes.on_exit(index, &how, restart).await?,
            }
        }
    }

    async fn execute(&mut self, line: &str) -> Result<(), String> {
        let count = self.endpoints.len();
        let index = |id: &str| match id.parse::<usize>() {
            Ok(id) if (1..=count).contains(&id) => Ok(id - 1),
            _ => Err(format!("there is no member {id}; the members are numbered 1 to {count}")),
        };
        match line.trim().split_once(' ') {
            Some(("stop", id)) => self.processes.kill(index(id)?).await,
            Some(("start", id)) => {
                self.processes.restart_if_stopped(index(id)?)?;
                // A member cannot serve without a majority, so any answer is enough.
                self.wait_for(index(id)?, |_| true).await?;
            }
            _ => return Err("the commands are 'stop N' and 'start N'".to_owned()),
        }
        Ok(())
    }

    /// The arguments for a member's process.
    fn arguments(&self, id: usize) -> Vec<String> {
        let list: Vec<_> = (1..).zip(&self.endpoints).map(|(id, at): (usize, _)| format!("{id}={at}")).collect();
        let mut arguments = vec![
            format!("--id={id}"),
            format!("--cluster={}", list.join(",")),
            format!("--data-dir={}", self.dir.join(format!("member-{id}")).display()),
            "--name=dev".into(),
            "--auto-init".into(),
        ];
        if self.volatile {
            arguments.push("--allow-volatile".into());
        }
        let host = if self.open_port.is_some() { "0.0.0.0" } else { "127.0.0.1" };
        arguments
            .extend(self.metrics.get(id - 1).map(|at| format!("--metrics-listen={at}").replace("127.0.0.1", host)));
        arguments
    }

    /// Returns the status of all members as soon as all of them are active.
    async fn wait_until_all_serve(&mut self) -> Result<Vec<MemberStatus>, String> {
        let mut statuses = Vec::new();
        for index in 0..self.endpoints.len() {
            statuses.push(self.wait_for(index, |status| status.serving).await?);
        }
        Ok(statuses)
    }

    /// Returns the first status of a member that `is_ready` accepts.
    async fn wait_for(&mut self, index: usize, is_ready: fn(&MemberStatus) -> bool) -> Result<MemberStatus, String> {
        let deadline = Instant::now() + SERVE_TIMEOUT;
        loop {
            self.processes.check()?;
            if let Some(status) = status_of(&self.endpoints[index]).await.filter(is_ready) {
                return Ok(status);
            }
            if Instant::now() > deadline {
                return Err(format!("the cluster did not become ready; {}", self.processes.advice_on_logs()));
            }
            sleep(POLL).await;
        }
    }

    fn lock_endpoints(&self) -> String {
        if let Some(port) = self.open_port {
            return format!("127.0.0.1:{port}");
        }
        self.endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns the text that `dev` prints once the cluster is active, which contains shell commands.
    fn instructions(&self, statuses: &[MemberStatus], page: Result<&WebPage, &String>) -> String {
        let count = statuses.len();
        let mut text = format!("# {count} members are running; data and logs are in {}\n", self.dir.display());
        if let Some(port) = self.open_port {
            text += &format!("# other hosts can connect to port {port}, without encryption or authentication\n");
        }

        // The user can paste the whole text into a shell, which runs these commands. All other lines are comments.
        if let Some(directory) = own_directory() {
            if !directory.join("lockctl").exists() {
                text += "# build lockctl first: cargo build --release --bin lockctl\n";
            }
            text += &format!("export PATH='{}':\"$PATH\"\n", directory.display());
        }
        text += &format!("export LOCK_ENDPOINTS={}\n", self.lock_endpoints());
        text += "lockctl run demo -- sh -c 'echo I hold $LOCK_NAME with token $LOCK_TOKEN; sleep 5'\n";
        text += "lockctl status\n";

        // These commands let the user try a failover.
        for status in statuses {
            let role = if status.role == lock_protocol::Role::Primary { "primary" } else { "backup" };
            text += &format!("# member {}, {role}: kill -9 {}\n", status.id, status.pid);
        }
        for index in 0..count {
            text += &format!("# member {} again: {}\n", index + 1, self.processes.command_line(index));
        }

        for (id, at) in (1..).zip(&self.metrics) {
            text += &format!("# metrics of member {id}: http://{at}/metrics\n");
        }
        text += &match page {
            Ok(page) => format!("# web page and HTTP API: {}\n# its token: {}\n", page.url, page.token),
            Err(problem) => format!("# no web page: {problem}\n"),
        };
        text + "# Ctrl-C stops them all\n"
    }
}

/// Without a primary, returns the socket of any member that answers, so that the client learns the reason.
async fn socket_of_primary(members: Vec<Endpoint>) -> Option<Endpoint> {
    let ask = |member| async move { (status_of(&member).await, member) };
    let mut answers: FuturesUnordered<_> = members.into_iter().map(ask).collect();
    let mut chosen = None;
    while let Some(answer) = answers.next().await {
        let (Some(status), socket) = answer else { continue };
        chosen = Some(socket);
        if status.serving && status.role == lock_protocol::Role::Primary {
            break;
        }
    }
    chosen
}

async fn status_of(endpoint: &Endpoint) -> Option<MemberStatus> {
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let (connection, _, _) = wire::dial(None, endpoint, &hello, ASK_TIMEOUT).await.ok()?;
    let client = LockServiceClient::new(tarpc::client::Config::default(), wire::transport(connection)).spawn();
    timeout(ASK_TIMEOUT, client.status(tarpc::context::current())).await.ok()?.ok()
}
