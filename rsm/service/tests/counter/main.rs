//! Runs the application in `program.rs` as real processes on this host.

mod program;

use std::ffi::OsStr;
use std::future::Future;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use libtest_mimic::{Arguments, Failed, Trial};
use program::{CounterClient, PROGRAM};
use rsm_service::{DataDir, EXIT_USAGE, Processes, StopSignals, endpoints, free_ports};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wire::status::{MemberStatus, Role};
use wire::{Endpoint, Hello};

/// How long to wait for a condition.
const DEADLINE: Duration = Duration::from_secs(60);
/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(20);

fn main() -> ExitCode {
    // The tests re-run this binary as a member.
    if std::env::args().any(|argument| argument.starts_with("--id")) {
        return program::main();
    }
    let tests = vec![
        test("no_number_is_lost_when_the_primary_is_killed", || on_members(3, survive_a_kill)),
        test("metrics_have_the_prefix_of_the_program", || on_members(1, have_metrics)),
        test("wrong_settings_give_one_line_and_status_2", reject_wrong_settings),
    ];
    libtest_mimic::run(&Arguments::from_args(), tests).exit_code()
}

fn test(name: &str, run: impl FnOnce() -> anyhow::Result<()> + Send + 'static) -> Trial {
    Trial::test(name, || run().map_err(|error| Failed::from(format!("{error:#}"))))
}

/// The members' client and metrics addresses.
struct Cluster {
    members: Vec<Endpoint>,
    metrics: Vec<Endpoint>,
}

/// Runs a test on new members, which are restarted when they die.
fn on_members<F: Future<Output = anyhow::Result<()>>>(
    count: u16,
    test: impl FnOnce(Cluster) -> F,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let dir = DataDir::new(&PROGRAM, "TMPDIR", None).map_err(anyhow::Error::msg)?;
        let ports = free_ports("--base-port", 0, 2 * count).map_err(anyhow::Error::msg)?;
        let mut members = endpoints(&ports).map_err(anyhow::Error::msg)?;
        drop(ports);
        let metrics = members.split_off(usize::from(count));
        let mut processes = Processes::new(&dir).map_err(anyhow::Error::msg)?;
        let list: Vec<String> = (1..).zip(&members).map(|(id, at): (u64, _)| format!("{id}={at}")).collect();
        for (id, metrics) in (1..).zip(&metrics) {
            let arguments = vec![
                format!("--id={id}"),
                format!("--cluster={}", list.join(",")),
                format!("--data-dir={}", dir.path().join(id.to_string()).display()),
                format!("--metrics-listen={metrics}"),
                "--log-mib=8".into(),
                "--allow-volatile".into(),
            ];
            processes.start(&PROGRAM, &format!("member {id}"), arguments).map_err(anyhow::Error::msg)?;
        }
        let mut signals = StopSignals::new().map_err(anyhow::Error::msg)?;
        let result = tokio::select! {
            result = tokio::time::timeout(DEADLINE, test(Cluster { members, metrics })) => result.context("it takes too long"),
            ended = processes.watch(&mut signals, None, true) => Ok(Err(anyhow::anyhow!("the members ended: {ended:?}"))),
        };
        processes.stop().await;
        result?
    })
}

async fn connect(endpoint: &Endpoint) -> anyhow::Result<CounterClient> {
    let hello = Hello { role: wire::Role::Client, cluster: 0, sender: 0, secret: 0 };
    let (connection, ..) = wire::dial(None, endpoint, &hello, Duration::from_secs(1)).await?;
    Ok(CounterClient::new(tarpc::client::Config::default(), wire::transport(connection)).spawn())
}

impl Cluster {
    /// Adds a number to the sum, trying each member in turn until one succeeds.
    async fn add(&self, before: u64, number: u64) -> u64 {
        for endpoint in self.members.iter().cycle() {
            if let Ok(client) = connect(endpoint).await
                && let Ok(Ok(sum)) = client.add(tarpc::context::current(), before, number).await
            {
                return sum;
            }
            tokio::time::sleep(PAUSE).await;
        }
        unreachable!("a cycle has no end")
    }

    /// Returns the status of each member that answers.
    async fn statuses(&self) -> Vec<MemberStatus> {
        let mut statuses = Vec::new();
        for endpoint in &self.members {
            if let Ok(client) = connect(endpoint).await {
                statuses.extend(client.status(tarpc::context::current()).await);
            }
        }
        statuses
    }
}

async fn survive_a_kill(cluster: Cluster) -> anyhow::Result<()> {
    let mut sum = 0;
    for number in 1..=100 {
        if number == 50 {
            let statuses = cluster.statuses().await;
            let primary = statuses.iter().find(|status| status.role == Role::Primary).context("a primary")?;
            let pid = i32::try_from(primary.pid).ok().and_then(Pid::from_raw).context("a process id")?;
            kill_process(pid, Signal::KILL)?;
        }
        sum = cluster.add(sum, number).await;
    }
    ensure!(sum == 5050, "the sum is {sum}");
    loop {
        let statuses = cluster.statuses().await;
        let is_same = |status: &MemberStatus| status.serving && status.state_hash == format!("{sum:016x}");
        if statuses.len() == 3 && statuses.iter().all(is_same) {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn have_metrics(cluster: Cluster) -> anyhow::Result<()> {
    cluster.add(0, 7).await;
    let [Endpoint::Tcp(address)] = &cluster.metrics[..] else { bail!("not one address") };
    let mut connection = TcpStream::connect(address).await?;
    connection.write_all(b"GET /metrics HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n").await?;
    let mut page = String::new();
    connection.read_to_string(&mut page).await?;
    for line in ["counter_serving 1", "counter_sum 7", "counter_connections{peer=\"forwarded\"} 0"] {
        ensure!(page.lines().any(|other| other == line), "{line} is missing in\n{page}");
    }
    Ok(())
}

fn reject_wrong_settings() -> anyhow::Result<()> {
    for (arguments, variable, expected) in [
        (["--id=1", "--lunch"], "", "counter: unexpected argument '--lunch' found"),
        (
            ["--id=1", "--log-mib=8"],
            "",
            "counter: the setting 'cluster' is missing; pass --cluster, set COUNTER_CLUSTER",
        ),
        (["--id=1", "--log-mib=8"], "1", "counter: invalid environment variable COUNTER_CLUSTER: '1' is not a valid"),
    ] {
        let mut command = Command::new(std::env::current_exe()?);
        let output = command.args(arguments).env("COUNTER_CLUSTER", OsStr::new(variable)).output()?;
        let line = String::from_utf8(output.stderr)?;
        ensure!(output.status.code() == Some(i32::from(EXIT_USAGE)), "{line}");
        ensure!(line.starts_with(expected) && line.lines().count() == 1, "wanted: {expected}\n{line}");
    }
    Ok(())
}
