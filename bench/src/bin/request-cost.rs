//! Measures what requests cost while a service has 100 and 10,000 sessions, each with one lock.
//!
//! Usage: `bench/run http [HOST:PORT [LEASE_MS]]`, with a running `lockctl serve` that has no other
//! sessions. The default lease is 15 s. A slow host needs a longer one.

use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::Value;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The first size comes again at the end, which shows the noise.
const SIZES: [usize; 3] = [100, 10_000, 100];
/// Duration of one measurement.
const ROUND: Duration = Duration::from_secs(1);

/// One connection to the service.
struct Caller {
    connection: BufReader<TcpStream>,
    lease: Duration,
    renewed_at: Instant,
}

impl Caller {
    fn ask(&mut self, method: &str, path: &str, session: &str) -> Result<Value> {
        let request = format!("{method} /v1/{path} HTTP/1.1\r\nHost: localhost\r\nLock-Session: {session}\r\n\r\n");
        self.connection.get_mut().write_all(request.as_bytes())?;
        let mut head = String::new();
        while self.connection.read_line(&mut head)? > "\r\n".len() {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).ok_or("no answer")?;
        let mut body = vec![0; length.parse()?];
        self.connection.read_exact(&mut body)?;
        match head.starts_with("HTTP/1.1 2") {
            true => Ok(serde_json::from_slice(&body)?),
            false => Err(format!("{method} {path}: {}", String::from_utf8_lossy(&body)).into()),
        }
    }

    /// Renews all sessions if that is due.
    fn keep_alive(&mut self, sessions: &[String]) -> Result<()> {
        if self.renewed_at.elapsed() < self.lease / 3 {
            return Ok(());
        }
        self.renewed_at = Instant::now();
        sessions.iter().try_for_each(|session| self.ask("PUT", "session", session).map(drop))
    }

    /// Opens a session that holds one lock.
    fn open(&mut self) -> Result<String> {
        let opened = self.ask("POST", &format!("session?name=request-cost&lease_ms={}", self.lease.as_millis()), "")?;
        let session = opened["session"].as_str().ok_or("no session")?;
        self.ask("POST", &format!("locks?name=request-cost/{}&wait=30s", rand::random::<u64>()), session)?;
        Ok(session.to_owned())
    }
}

/// Prints the median and the 99th percentile of a step, which gets the number of its run.
fn measure(mut step: impl FnMut(usize) -> Result<()>) -> Result<()> {
    let (mut times, begun) = (Vec::new(), Instant::now());
    while begun.elapsed() < ROUND {
        let sent = Instant::now();
        step(times.len())?;
        times.push(sent.elapsed().as_micros());
    }
    times.sort_unstable();
    print!("{:>26}", format!("{} / {}", times[times.len() / 2], times[times.len() * 99 / 100]));
    Ok(())
}

fn main() -> Result<()> {
    let connection = TcpStream::connect(std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7180".to_owned()))?;
    connection.set_nodelay(true)?;
    let lease = Duration::from_millis(std::env::args().nth(2).map_or(Ok(15_000), |lease| lease.parse())?);
    let mut caller = Caller { connection: BufReader::new(connection), lease, renewed_at: Instant::now() };
    let mut sessions: Vec<String> = Vec::new();
    println!("median / 99th percentile in µs");
    println!("sessions{:>26}{:>26}{:>26}", "renew", "acquire, release", "close, open, acquire");
    for size in SIZES {
        while sessions.len() < size {
            sessions.push(caller.open()?);
            caller.keep_alive(&sessions)?;
        }
        for session in sessions.split_off(size) {
            caller.ask("DELETE", "session", &session)?;
        }
        // The service ends cluster sessions in the background.
        std::thread::sleep(ROUND);
        caller.keep_alive(&sessions)?;
        print!("{size:>8}");
        measure(|run| caller.ask("PUT", "session", &sessions[run % size]).map(drop))?;
        measure(|run| {
            let lock = format!("locks?name=request-cost/{size}-{run}");
            caller.ask("POST", &format!("{lock}&wait=30s"), &sessions[run % size])?;
            caller.ask("DELETE", &lock, &sessions[run % size]).map(drop)
        })?;
        measure(|run| {
            caller.ask("DELETE", "session", &sessions[run % size])?;
            sessions[run % size] = caller.open()?;
            Ok(())
        })?;
        println!();
    }
    sessions.iter().try_for_each(|session| caller.ask("DELETE", "session", session).map(drop))
}
