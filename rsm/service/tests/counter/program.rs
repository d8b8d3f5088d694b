//! A replicated counter: a complete application built around a state machine.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use rsm::{Application, Handle, StateMachine};
use rsm_service::{
    Clients, CommonSettings, ConnectionCounters, EXIT_FAULT, Families, LongPolls, Member, MemberWatch, Page, Program,
    no_shortcut, serve_calls,
};
use tarpc::context::Context;
use tarpc::server::Serve;
use tokio::sync::watch;
use wire::Connection;
use wire::status::MemberStatus;

pub(crate) const PROGRAM: Program = Program {
    name: "counter",
    crates: &["counter"],
    variables: "COUNTER",
    metrics: "counter",
    cluster: "counter",
    contents: "sums",
    log_mib: 64,
};

rsm_service::families! {
    SUM: Gauge "sum" "Sum of all numbers.";
}

/// Run a member of a replicated counter.
#[derive(Parser)]
struct Flags {
    /// Configuration file in TOML.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    serve: CommonSettings,
}

#[tarpc::service]
pub(crate) trait Counter {
    /// Adds a number if the sum is `before`, so that a client can repeat the request. Returns the
    /// sum.
    async fn add(before: u64, number: u64) -> Result<u64, String>;
    async fn status() -> MemberStatus;
}

#[derive(Default)]
struct Sum(u64);

impl StateMachine for Sum {
    fn apply(&mut self, _: u64, command: &[u8]) -> Vec<u8> {
        if let Ok((before, number)) = postcard::from_bytes::<(u64, u64)>(command)
            && before == self.0
        {
            self.0 = before.wrapping_add(number);
        }
        self.snapshot()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.0 = u64::from_le_bytes(snapshot.try_into().map_err(|_| "not a sum")?);
        Ok(())
    }

    fn hash(&self) -> u64 {
        self.0
    }
}

impl Application for Sum {
    fn serving(&mut self) {}
    fn stopped_serving(&mut self) {}
    fn executed(&mut self) {}
}

struct SumFamily;

impl Families for SumFamily {
    async fn report(&self, page: &mut Page, handle: Option<&Handle>) {
        let Some(handle) = handle else { return };
        if let Some(sum) = handle.visit(|Sum(sum)| *sum).await {
            page.value(&SUM, sum);
        }
    }
}

/// Answers all clients.
#[derive(Clone)]
struct Server {
    handle: Handle,
    watch: Arc<MemberWatch>,
    connections: Arc<ConnectionCounters>,
}

impl Counter for Server {
    async fn add(self, _: Context, before: u64, number: u64) -> Result<u64, String> {
        let command = postcard::to_vec(&(before, number)).map_err(|error| error.to_string())?;
        let reply = self.handle.submit(command, false).await.map_err(|rejection| format!("{rejection:?}"))?;
        reply.try_into().map(u64::from_le_bytes).map_err(|_| "not a sum".into())
    }

    async fn status(self, _: Context) -> MemberStatus {
        self.watch.status(&self.handle)
    }
}

impl Clients for Server {
    async fn serve(self: &Arc<Self>, connection: Connection) {
        let answer = |context, request, _| Server::clone(self).serve().serve(context, request);
        serve_calls(
            connection,
            wire::transport,
            &self.connections,
            watch::Sender::new(()),
            LongPolls::NONE,
            no_shortcut,
            answer,
        )
        .await;
    }
}

pub(crate) fn main() -> ExitCode {
    let flags: Flags = match PROGRAM.parse(std::env::args_os()) {
        Ok(flags) => flags,
        Err(exit) => return exit,
    };
    if !PROGRAM.exit_with_parent() {
        return ExitCode::from(EXIT_FAULT);
    }
    let settings = match PROGRAM.resolve(flags.serve, flags.config, |_| Ok(())) {
        Ok((settings, ())) => settings,
        Err(line) => return PROGRAM.complain(&line),
    };
    let server = |member: &mut Member| {
        let handle = member.handle().clone();
        let watch = Arc::clone(member.watch());
        Ok(Server { handle, watch, connections: Arc::clone(member.counters()) })
    };
    let start = async || Member::start(&PROGRAM, settings.clone(), None, Sum::default(), SumFamily, server).await;
    PROGRAM.run(PROGRAM.serve(&settings, async || None, start))
}
