//! The worker program in Rust. Each connection has a thread.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, ensure};
use clap::Args;

use crate::applications::MOVING_NAMES;

static USES: AtomicU64 = AtomicU64::new(0);

/// The arguments of a worker program.
#[derive(Debug, Args)]
pub(crate) struct Worker {
    system: String,
    endpoints: String,
    connections: usize,
    work: String,
}

impl Worker {
    pub(crate) fn run(&self) -> ! {
        let connected = Barrier::new(self.connections + 1);
        std::thread::scope(|scope| {
            for _ in 0..self.connections {
                scope.spawn(|| {
                    if let Err(error) = self.work(&connected) {
                        eprintln!("{error:#}");
                        std::process::exit(1);
                    }
                });
            }
            connected.wait();
            std::io::stdin().lines().map_while(Result::ok).for_each(|_| println!("{}", USES.load(Ordering::Relaxed)));
            std::process::exit(0)
        })
    }

    fn work(&self, connected: &Barrier) -> Result<()> {
        let endpoints: Vec<String> = self.endpoints.split(',').map(str::to_owned).collect();
        match self.system.as_str() {
            "valkey-replicated" => on_valkey(&endpoints[0], true, connected),
            "valkey-alone" => on_valkey(&endpoints[0], false, connected),
            _ => on_plumeria(endpoints, &self.work, connected),
        }
    }
}

fn on_plumeria(endpoints: Vec<String>, work: &str, connected: &Barrier) -> Result<()> {
    let client = plumeria::blocking::Client::builder().endpoints(endpoints).build_blocking()?;
    client.connect()?;
    connected.wait();
    loop {
        match work {
            "names" => client.with_lock(name().as_str(), |_| ())?,
            "token" => _ = client.with_lock("workers/0", |guard| guard.token())?,
            _ => client.with_lock("workers/0", |_| ())?,
        }
        USES.fetch_add(1, Ordering::Relaxed);
    }
}

/// The commands of `systems/valkey.rs`, with one round trip for each use.
fn on_valkey(endpoint: &str, is_replicated: bool, connected: &Barrier) -> Result<()> {
    let mut socket = BufReader::new(TcpStream::connect(endpoint)?);
    socket.get_ref().set_nodelay(true)?;
    // Writes commands, and returns the last of this number of lines that it reads.
    let mut call = |commands: &str, lines: usize| {
        socket.get_ref().write_all(commands.as_bytes())?;
        let mut last = String::new();
        for _ in 0..lines {
            last.clear();
            ensure!(socket.read_line(&mut last)? > 0 && !last.starts_with('-'), "Valkey answers {last:?}");
        }
        Ok(last)
    };
    let ((wait, wait_lines), mut unread) = (if is_replicated { ("WAITAOF 1 1 10\r\n", 3) } else { ("", 0) }, 0);
    connected.wait();
    loop {
        let (lock, mut set, mut replicas) =
            (format!("{} {}", name(), rand::random::<u64>()), String::new(), String::new());
        while set != "+OK\r\n" {
            set = call(&format!("SET {lock} NX PX 60000\r\n{wait}"), std::mem::take(&mut unread) + 1)?;
            replicas = call("", wait_lines)?;
        }
        while replicas == ":0\r\n" {
            replicas = call(wait, wait_lines)?;
        }
        USES.fetch_add(1, Ordering::Relaxed);
        call(&format!("DELIFEQ {lock}\r\n"), 0)?;
        unread = 1;
    }
}

fn name() -> String {
    format!("workers/{}", rand::random_range(0..MOVING_NAMES))
}
