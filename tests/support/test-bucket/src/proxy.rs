//! An HTTP proxy that injects faults into requests to an S3 server.
//!
//! It forwards request heads unchanged, so their signatures stay valid. A rule chooses the fault for each request.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// Bytes that a throttled request or response transfers at once.
const STEP_BYTES: usize = 4096;

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The server never gets the request. The connection stays silent until the client closes it.
    Hang,
    /// The server never gets the request. The connection is closed.
    Drop,
    /// The server gets the request after this time, even if the client has given up.
    Delay(Duration),
    /// The request and response bodies are limited to this many bytes per second.
    Throttle(u64),
    /// The proxy responds with this HTTP status and S3 error code. The server never gets the request.
    Reject(u16, &'static str),
    /// The server executes the request, but the connection is closed without a response.
    LoseAnswer,
    /// The server executes the request, but the connection stays silent until the client closes it.
    HangAnswer,
    /// The client gets the first half of the response, and then the connection is closed.
    CutAnswer,
    /// The client gets the first half of the response, and then the connection stays silent.
    StallAnswer,
    /// The server gets the request with one flipped bit in its body.
    ChangeUpload,
    /// The client gets the response with one bit flipped in its last byte, if that byte belongs to an object.
    ChangeAnswer,
    /// The proxy confirms an upload with an entity tag that is not its digest. The server never gets the request.
    ConfirmOther,
    /// The proxy buffers the body immediately. All such bodies share a link to the server of this many bytes per
    /// second.
    Uplink(u64),
}

impl Fault {
    /// The response from a full bucket.
    pub const FULL: Fault = Fault::Reject(507, "InsufficientStorage");
    /// One fault of each kind that a client can recover from by retrying.
    pub const TRANSIENT: [Fault; 11] = [
        Fault::Hang,
        Fault::Drop,
        Fault::Delay(Duration::from_millis(300)),
        Fault::Delay(Duration::from_secs(5)),
        Fault::Throttle(200_000),
        Fault::Reject(500, "InternalError"),
        Fault::Reject(503, "SlowDown"),
        Fault::LoseAnswer,
        Fault::HangAnswer,
        Fault::CutAnswer,
        Fault::StallAnswer,
    ];
}

/// The head of a request.
#[derive(Clone, Debug)]
pub struct Request {
    /// For example `PUT`.
    pub method: String,
    /// Path and query, for example `/test/key` or `/test?delete`.
    pub target: String,
    /// Size of the body in bytes.
    pub body_bytes: usize,
    head: String,
}

impl Request {
    /// Returns the value of a header. `name` is case-insensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.head, name)
    }
}

/// What the proxy has seen since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of requests by method.
    pub requests: BTreeMap<String, u64>,
    /// Number of requests with a fault.
    pub faults: u64,
    /// Total size of all request bodies, in bytes.
    pub sent_bytes: u64,
    /// Total size of the server's responses, in bytes.
    pub received_bytes: u64,
}

type Rule = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

/// A running proxy on a loopback address. It accepts no connections after it is dropped.
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    server: String,
    rule: Mutex<Rule>,
    counts: Mutex<Counts>,
    /// Time at which the link of [`Fault::Uplink`] is free again.
    uplink_free_at: Mutex<Instant>,
    is_dropped: AtomicBool,
}

impl Proxy {
    /// Starts a proxy without faults for the server at `endpoint`, which is `http://HOST:PORT`.
    ///
    /// # Panics
    /// Panics if no port is free.
    pub fn in_front_of(endpoint: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let shared = Arc::new(Shared {
            server: endpoint.trim_start_matches("http://").to_owned(),
            rule: Mutex::new(Box::new(|_| None)),
            counts: Mutex::default(),
            uplink_free_at: Mutex::new(Instant::now()),
            is_dropped: AtomicBool::new(false),
        });
        let proxy = Proxy { address: listener.local_addr().expect("an address"), shared: Arc::clone(&shared) };
        spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !shared.is_dropped.load(Ordering::SeqCst)) {
                let shared = Arc::clone(&shared);
                spawn(move || shared.serve(&client));
            }
        });
        proxy
    }

    /// Returns the URL that clients use instead of the server's.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Lets `rule` choose the fault for each later request, replacing the previous rule.
    pub fn set_rule(&self, rule: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        *lock(&self.shared.rule) = Box::new(rule);
    }

    /// Injects a fault into the next matching request only.
    pub fn fail_once(&self, fault: Fault, matches: impl Fn(&Request) -> bool + Send + 'static) {
        let mut fault = Some(fault);
        self.set_rule(move |request| fault.take_if(|_| matches(request)));
    }

    /// Injects one of `faults` into about one in `one_in` requests. The seed determines the sequence of choices.
    pub fn fail_at_random(&self, seed: u64, one_in: u64, faults: &[Fault]) {
        let mut rule = random_rule(seed, one_in, faults);
        self.set_rule(move |_| rule());
    }

    /// Forwards all later requests without faults.
    pub fn heal(&self) {
        self.set_rule(|_| None);
    }

    /// Returns what the proxy has seen since it started.
    pub fn counts(&self) -> Counts {
        lock(&self.shared.counts).clone()
    }
}

/// Returns the choices of [`Proxy::fail_at_random`], for use in another rule.
pub fn random_rule(seed: u64, one_in: u64, faults: &[Fault]) -> impl FnMut() -> Option<Fault> + Send + use<> {
    let faults = faults.to_vec();
    let mut count = 0_u64;
    move || {
        count += 1;
        let mut hasher = std::hash::DefaultHasher::new();
        std::hash::Hash::hash(&(seed, count), &mut hasher);
        let choice = std::hash::Hasher::finish(&hasher) % (one_in * faults.len() as u64);
        faults.get(choice as usize).copied()
    }
}

impl std::fmt::Debug for Proxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "proxy at {}", self.address)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, Ordering::SeqCst);
        drop(TcpStream::connect(self.address));
    }
}

impl Shared {
    /// Serves one connection until it closes.
    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let mut reader = BufReader::new(client);
        loop {
            let request = read_request(&mut reader)?;
            let fault = lock(&self.rule)(&request);
            let mut counts = lock(&self.counts);
            *counts.requests.entry(request.method.clone()).or_default() += 1;
            counts.faults += u64::from(fault.is_some());
            counts.sent_bytes += request.body_bytes as u64;
            drop(counts);
            let rate = if let Some(Fault::Throttle(rate)) = fault { Some(rate) } else { None };
            let mut body = Vec::with_capacity(request.body_bytes);
            transfer(&mut reader, &mut body, request.body_bytes, rate)?;
            if let (Some(Fault::ChangeUpload), Some(byte)) = (fault, body.get_mut(request.body_bytes / 2)) {
                *byte ^= 1;
            }
            let mut answer = match fault {
                Some(Fault::Hang | Fault::Drop) => Vec::new(),
                Some(Fault::Reject(status, code)) => error_response(&request, status, code),
                Some(Fault::ConfirmOther) => {
                    format!("HTTP/1.1 200 OK\r\nETag: \"{:032}\"\r\nContent-Length: 0\r\n\r\n", 0).into()
                }
                Some(Fault::Uplink(rate)) => {
                    body.chunks(16 * STEP_BYTES).for_each(|step| self.pass_uplink(step.len(), rate));
                    self.forward_to_server(&request, &body)?
                }
                Some(Fault::Delay(delay)) => {
                    sleep(delay);
                    self.forward_to_server(&request, &body)?
                }
                _ => self.forward_to_server(&request, &body)?,
            };
            let has_object = request.method == "GET" && !request.target.contains('?') && !answer.ends_with(b"\r\n\r\n");
            if let (Some(Fault::ChangeAnswer), true, Some(byte)) = (fault, has_object, answer.last_mut()) {
                *byte ^= 1;
            }
            let length = match fault {
                Some(Fault::LoseAnswer | Fault::HangAnswer) => 0,
                Some(Fault::CutAnswer | Fault::StallAnswer) => answer.len() / 2,
                _ => answer.len(),
            };
            transfer(&mut &answer[..], &mut client, length, rate)?;
            match fault {
                Some(Fault::Drop | Fault::LoseAnswer | Fault::CutAnswer) => return Ok(()),
                Some(Fault::Hang | Fault::HangAnswer | Fault::StallAnswer) => {
                    return io::copy(&mut reader, &mut io::sink()).map(drop);
                }
                _ => {}
            }
        }
    }

    fn pass_uplink(&self, bytes: usize, rate: u64) {
        let mut free = lock(&self.uplink_free_at);
        let now = Instant::now();
        *free = now.max(*free) + Duration::from_secs_f64(bytes as f64 / rate as f64);
        let wait = *free - now;
        drop(free);
        sleep(wait);
    }

    /// Returns the server's raw response.
    fn forward_to_server(&self, request: &Request, body: &[u8]) -> io::Result<Vec<u8>> {
        let mut server = TcpStream::connect(&self.server)?;
        server.set_nodelay(true)?;
        server.write_all(request.head.as_bytes())?;
        // A server may respond before it has read the body.
        drop(server.write_all(body));
        let mut reader = BufReader::new(server);
        let head = read_head(&mut reader)?;
        let mut answer = head.clone().into_bytes();
        if request.method != "HEAD" {
            transfer(&mut reader, &mut answer, content_length(&head), None)?;
            while header(&head, "transfer-encoding").is_some() && read_chunk(&mut reader, &mut answer)? > 0 {}
        }
        lock(&self.counts).received_bytes += answer.len() as u64;
        Ok(answer)
    }
}

/// A panic in a rule must not stop other requests.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn read_request(reader: &mut impl BufRead) -> io::Result<Request> {
    let head = read_head(reader)?;
    let mut words = head.split(' ').map(str::to_owned);
    let method = words.next().unwrap_or_default();
    let target = words.next().unwrap_or_default();
    // S3 requires the length of each body.
    Ok(Request { method, target, body_bytes: content_length(&head), head })
}

fn read_head(reader: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// Copies one chunk of a body with its framing. Returns the size of its data in bytes.
fn read_chunk(reader: &mut impl BufRead, answer: &mut Vec<u8>) -> io::Result<usize> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let length = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
    answer.extend(line.as_bytes());
    transfer(reader, answer, length + "\r\n".len(), None).map(|()| length)
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

fn content_length(head: &str) -> usize {
    header(head, "content-length").and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Copies `length` bytes, at no more than `rate` bytes per second.
fn transfer(from: &mut impl Read, to: &mut impl Write, mut length: usize, rate: Option<u64>) -> io::Result<()> {
    let mut buffer = vec![0; length.min(if rate.is_some() { STEP_BYTES } else { 1 << 20 })];
    while length > 0 {
        let step = length.min(buffer.len());
        from.read_exact(&mut buffer[..step])?;
        to.write_all(&buffer[..step])?;
        length -= step;
        rate.inspect(|rate| sleep(Duration::from_secs_f64(step as f64 / *rate as f64)));
    }
    Ok(())
}

fn error_response(request: &Request, status: u16, code: &str) -> Vec<u8> {
    let body = format!("<Error><Code>{code}</Code><Message>refused by the test's proxy</Message></Error>");
    let head = format!("HTTP/1.1 {status} {code}\r\nContent-Type: application/xml\r\nContent-Length: {}", body.len());
    format!("{head}\r\n\r\n{}", if request.method == "HEAD" { "" } else { &body }).into_bytes()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const ANSWER: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";

    #[test]
    fn each_fault_decides_what_the_server_and_the_client_get() {
        let server = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (executed, executions) = mpsc::channel();
        let proxy = Proxy::in_front_of(&format!("http://{}", server.local_addr().expect("an address")));
        spawn(move || {
            for mut stream in server.incoming().flatten() {
                let mut reader = BufReader::new(&stream);
                let mut body = Vec::new();
                let request = read_request(&mut reader).expect("a request");
                transfer(&mut reader, &mut body, request.body_bytes, None).expect("a body");
                executed.send(body).expect("the test runs");
                stream.write_all(ANSWER.as_bytes()).expect("answered");
            }
        });
        let half = &ANSWER[..ANSWER.len() / 2];
        let pause = Duration::from_millis(10);
        for (fault, is_executed, expected) in [
            (Fault::Hang, false, ""),
            (Fault::Drop, false, ""),
            (Fault::Delay(pause), true, ANSWER),
            (Fault::Throttle(10_000), true, ANSWER),
            (Fault::FULL, false, "HTTP/1.1 507"),
            (Fault::LoseAnswer, true, ""),
            (Fault::HangAnswer, true, ""),
            (Fault::CutAnswer, true, half),
            (Fault::StallAnswer, true, half),
        ] {
            proxy.fail_once(fault, |request| request.method == "PUT" && request.target == "/a");
            let mut client = TcpStream::connect(proxy.address).expect("connected");
            let mut answer = String::new();
            client.write_all(b"PUT /a HTTP/1.1\r\ncontent-length: 4\r\n\r\ndata").expect("sent");
            client.shutdown(std::net::Shutdown::Write).and_then(|()| client.read_to_string(&mut answer)).expect("read");
            assert!(answer == expected || fault == Fault::FULL && answer.starts_with(expected), "{fault:?}: {answer}");
            assert_eq!(executions.try_recv().ok(), is_executed.then(|| b"data".to_vec()), "{fault:?}");
        }
        assert_eq!((proxy.counts().faults, proxy.counts().sent_bytes), (9, 36));
    }
}
