//! Lower bound of an uncached acquire: the same messages and flushes over plain sockets.
//!
//! A client sends a request to the first of three processes, which forwards it to the two others.
//! Each process stores the request. The first process answers when it and one other have stored it.
//! Each process has one thread that blocks.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use rustix::event::{PollFd, PollFlags, poll};
use tempfile::TempDir;

/// Size of a request, as an acquire has with its name and its frame.
const REQUEST_BYTES: usize = 128;
const ANSWER_BYTES: usize = 16;
/// Size of an entry in the log.
const ENTRY_BYTES: usize = 200;
/// Size of the file. It is written in full before the measurement, so that a flush writes no
/// metadata.
const FILE_BYTES: usize = 4 << 20;

/// One of the three processes.
#[derive(Debug, Args)]
pub(crate) struct Storing {
    /// File that stores the requests. Without it, they are not stored.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Processes that also store the requests.
    #[arg(long)]
    forward: Vec<SocketAddr>,
}

/// Median latency of one client. Without a directory, the processes store nothing.
pub(crate) fn round_trip(dir: Option<&Path>, time: Duration) -> Result<Duration> {
    let dir = dir.map(|above| TempDir::with_prefix_in("comparison-", above)).transpose()?;
    let file = |number| dir.as_ref().map(|dir| dir.path().join(format!("log-{number}")));
    let others = [Process::start(file(2), &[])?, Process::start(file(3), &[])?];
    let first = Process::start(file(1), &others.each_ref().map(|process| process.address))?;
    let mut stream = connect(first.address)?;
    let mut latencies = Vec::new();
    let until = Instant::now() + time;
    while Instant::now() < until || latencies.is_empty() {
        let began = Instant::now();
        stream.write_all(&[1; REQUEST_BYTES])?;
        stream.read_exact(&mut [0; ANSWER_BYTES])?;
        latencies.push(began.elapsed());
    }
    latencies.sort_unstable();
    Ok(latencies[latencies.len() / 2])
}

#[derive(Debug)]
struct Process {
    child: Child,
    address: SocketAddr,
}

impl Process {
    fn start(file: Option<PathBuf>, forward: &[SocketAddr]) -> Result<Process> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("storing").stdin(Stdio::null()).stdout(Stdio::piped());
        command.args(file.map(|file| format!("--file={}", file.display())));
        command.args(forward.iter().map(|address| format!("--forward={address}")));
        let mut child = command.spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().context("its output")?).read_line(&mut line)?;
        let address = line.trim().parse().context("the process did not print its address")?;
        Ok(Process { child, address })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It ends when its connection ends, and may have done so already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Prints its address and serves one connection until it ends.
pub(crate) fn store(storing: &Storing) -> Result<()> {
    let file = storing.file.as_deref().map(full_file).transpose()?;
    let mut others = Vec::new();
    for address in &storing.forward {
        others.push((connect(*address)?, 0));
    }
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?);
    let (mut client, _) = listener.accept()?;
    client.set_nodelay(true)?;
    let mut request = [0; REQUEST_BYTES];
    for number in 1.. {
        if client.read_exact(&mut request).is_err() {
            break;
        }
        for (other, _) in &mut others {
            other.write_all(&request)?;
        }
        if let Some(file) = &file {
            let at = number * ENTRY_BYTES % (FILE_BYTES - ENTRY_BYTES);
            file.write_all_at(&[1; ENTRY_BYTES], at as u64)?;
            file.sync_data()?;
        }
        while !others.is_empty() && others.iter().all(|(_, received)| *received < number * ANSWER_BYTES) {
            receive(&mut others)?;
        }
        client.write_all(&[0; ANSWER_BYTES])?;
    }
    Ok(())
}

/// Waits for answers and counts their bytes.
fn receive(others: &mut [(TcpStream, usize)]) -> Result<()> {
    let mut waiting: Vec<PollFd<'_>> = others.iter().map(|(other, _)| PollFd::new(other, PollFlags::IN)).collect();
    poll(&mut waiting, None)?;
    let ready: Vec<bool> = waiting.iter().map(|other| !other.revents().is_empty()).collect();
    for ((other, received), _) in others.iter_mut().zip(ready).filter(|(_, ready)| *ready) {
        let read = other.read(&mut [0; 64 * ANSWER_BYTES])?;
        anyhow::ensure!(read > 0, "another process ended");
        *received += read;
    }
    Ok(())
}

fn full_file(path: &Path) -> Result<File> {
    let mut file = File::create(path)?;
    file.write_all(&vec![0; FILE_BYTES])?;
    file.sync_all()?;
    Ok(file)
}
