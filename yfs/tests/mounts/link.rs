//! A TCP relay that a test can interrupt or slow down.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A relay to one server.
pub(crate) struct Link {
    /// The address that it listens on.
    pub(crate) address: String,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    server: Mutex<String>,
    is_cut: AtomicBool,
    is_dropped: AtomicBool,
    /// Delay applied to the server's data, in ms.
    delay_ms: AtomicU64,
    /// The link is cut after this many more bytes. 0 means no limit.
    bytes_left: AtomicU64,
    /// Rate limit for each direction in kbit/s, shared by all connections. 0 means no limit.
    kbit_per_second: AtomicU64,
    /// For each direction, the time at which it will have finished carrying the data so far.
    busy_until: Mutex<[Option<Instant>; 2]>,
}

impl Link {
    pub(crate) fn to(server: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let state = Arc::new(State { server: Mutex::new(server.to_owned()), ..State::default() });
        let link = Link { address, state: Arc::clone(&state) };
        std::thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !state.is_dropped.load(Ordering::SeqCst)) {
                let Ok(server) = TcpStream::connect(&*state.server.lock().expect("not poisoned")) else { continue };
                for (from, to, is_answer) in [(&client, &server, false), (&server, &client, true)] {
                    let [from, to] = [from, to].map(|stream| stream.try_clone().expect("a descriptor"));
                    let state = Arc::clone(&state);
                    std::thread::spawn(move || relay(from, to, is_answer, &state));
                }
            }
        });
        link
    }

    /// Directs new connections to another server.
    pub(crate) fn redirect(&self, server: &str) {
        server.clone_into(&mut self.state.server.lock().expect("not poisoned"));
    }

    /// While the link is cut, any connection that carries data is closed.
    pub(crate) fn set_cut(&self, is_cut: bool) {
        self.state.is_cut.store(is_cut, Ordering::SeqCst);
    }

    /// Cuts the link once it has carried this many more bytes.
    pub(crate) fn cut_after(&self, bytes: u64) {
        self.state.bytes_left.store(bytes, Ordering::SeqCst);
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.state.is_cut.load(Ordering::SeqCst)
    }

    /// Limits the rate in each direction. The relay's buffers still accept data immediately, as a proxy's do.
    pub(crate) fn set_rate(&self, kbit_per_second: u64) {
        self.state.kbit_per_second.store(kbit_per_second, Ordering::SeqCst);
    }

    /// Delays every response from the server.
    pub(crate) fn set_delay_ms(&self, delay_ms: u64) {
        self.state.delay_ms.store(delay_ms, Ordering::SeqCst);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.state.is_dropped.store(true, Ordering::SeqCst);
        drop(TcpStream::connect(&self.address));
    }
}

fn relay(mut from: TcpStream, mut to: TcpStream, is_answer: bool, state: &State) {
    drop(to.set_nodelay(true));
    let mut buffer = vec![0; 1 << 16];
    // The first data is the welcome message, for which the server needs no disk I/O.
    let mut is_delayed = false;
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if is_delayed {
            std::thread::sleep(Duration::from_millis(state.delay_ms.load(Ordering::SeqCst)));
        }
        is_delayed = is_answer;
        let left = state.bytes_left.update(Ordering::SeqCst, Ordering::SeqCst, |it| it.saturating_sub(length as u64));
        state.is_cut.fetch_or((1..=length as u64).contains(&left), Ordering::SeqCst);
        if state.is_cut.load(Ordering::SeqCst) || send(&mut to, &buffer[..length], is_answer, state).is_err() {
            break;
        }
    }
    drop(from.shutdown(Shutdown::Both));
    drop(to.shutdown(Shutdown::Both));
}

fn send(to: &mut TcpStream, data: &[u8], is_answer: bool, state: &State) -> std::io::Result<()> {
    let rate @ 1.. = state.kbit_per_second.load(Ordering::SeqCst) else { return to.write_all(data) };
    data.chunks(4096).try_for_each(|packet| {
        let now = Instant::now();
        let time = Duration::from_micros(packet.len() as u64 * 8000 / rate);
        let arrival = {
            let until = &mut state.busy_until.lock().expect("not poisoned")[usize::from(is_answer)];
            *until.insert(until.unwrap_or(now).max(now) + time)
        };
        std::thread::sleep(arrival - now);
        to.write_all(packet)
    })
}
