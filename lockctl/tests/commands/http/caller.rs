//! A service in its own process, and its callers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use ureq::Agent;
use ureq::http::Request;

use crate::program::{Lines, lockctl, until};

/// An HTTP client.
pub(crate) fn agent() -> Agent {
    let config = Agent::config_builder().http_status_as_error(false).timeout_global(Some(Duration::from_secs(60)));
    config.proxy(None).build().into()
}

/// Sends a request with these headers. Returns the status and the JSON.
pub(crate) fn ask(
    agent: &Agent,
    url: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Result<(u16, Value), ureq::Error> {
    let mut request = Request::builder().method(method).uri(format!("{url}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let mut answer = agent.run(request.body(body.to_owned())?)?;
    let text = answer.body_mut().read_to_string()?;
    Ok((answer.status().as_u16(), serde_json::from_str(&text).expect("JSON")))
}

/// `lockctl serve` on a free port. It is killed when this value is dropped.
pub(crate) struct Service {
    pub(crate) url: String,
    /// Its operator token.
    pub(crate) token: String,
    pub(crate) process: Process,
    agent: Agent,
    /// Contains the token file, which the service keeps reading.
    _dir: Option<TempDir>,
}

/// A child process. It is killed when this value is dropped.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Service {
    pub(crate) fn start(endpoint: &str) -> Service {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let file = dir.path().join("token");
        let service = Service::start_with(endpoint, "127.0.0.1:0", &["--token-file", file.to_str().expect("text")]);
        let token = std::fs::read_to_string(file).expect("it has created the token").trim().to_owned();
        Service { token, _dir: Some(dir), ..service }
    }

    pub(crate) fn start_without_token(endpoint: &str) -> Service {
        Service::start_with(endpoint, "127.0.0.1:0", &[])
    }

    pub(crate) fn start_with(endpoint: &str, address: &str, arguments: &[&str]) -> Service {
        Service::spawn(lockctl(endpoint, &[&["serve", "--listen", address], arguments].concat()))
    }

    pub(crate) fn spawn(mut process: Command) -> Service {
        let mut process = process.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts");
        let line = Lines::of(process.stdout.take()).next().expect("it serves");
        let url = line.strip_prefix("serving at ").expect("the address").to_owned();
        Service { url, token: String::new(), process: Process(process), agent: agent(), _dir: None }
    }

    /// Sends a request with these headers. Returns the status and the JSON.
    pub(crate) fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> (u16, Value) {
        ask(&self.agent, &self.url, method, path, headers, body).expect("an answer")
    }

    /// Fetches JSON, waiting as long as the service is not connected.
    pub(crate) fn get(&self, path: &str) -> Value {
        let mut answer = (0, Value::Null);
        until(path, || {
            answer = self.ask("GET", path, &[], "");
            answer.0 != 503
        });
        assert_eq!(answer.0, 200, "{path}: {}", answer.1);
        answer.1
    }

    /// The names of the waiters for one name in `locks` or `semaphores`, in order.
    pub(crate) fn waiters(&self, list: &str, name: &str) -> Vec<String> {
        let listed = self.get(&format!("/v1/{list}?name={name}"));
        let waiters = listed[list][0]["waiters"].as_array().into_iter().flatten();
        waiters.map(|waiter| waiter["client"].as_str().expect("a name").to_owned()).collect()
    }

    /// Makes a session wait for a minute, or until the result is dropped.
    pub(crate) fn wait_in_background(&self, session: &str, path: &str) -> TcpStream {
        self.send_in_background(session, &format!("{path}&wait=60s"))
    }

    /// Sends a POST, and abandons it when the result is dropped.
    pub(crate) fn send_in_background(&self, session: &str, path: &str) -> TcpStream {
        let mut connection = TcpStream::connect(self.url.trim_start_matches("http://")).expect("it listens");
        let request = format!("POST {path} HTTP/1.0\r\nHost: localhost\r\nLock-Session: {session}\r\n\r\n");
        connection.write_all(request.as_bytes()).expect("sent");
        connection
    }

    /// Opens a session and returns its id.
    pub(crate) fn open(&self, name: &str, lease_ms: u64) -> String {
        let body = format!(r#"{{"name": "{name}", "lease_ms": {lease_ms}}}"#);
        let (status, opened) = self.ask("POST", "/v1/session", &[], &body);
        assert_eq!(status, 201, "{opened}");
        opened["session"].as_str().expect("an id").to_owned()
    }

    /// Sends a request on behalf of a session.
    pub(crate) fn of(&self, session: &str, method: &str, path: &str) -> (u16, Value) {
        self.ask(method, path, &[("Lock-Session", session)], "")
    }

    /// Forces the release of a lock, as an operator would.
    pub(crate) fn force(&self, name: &str, token: u64) {
        let operator = format!("Bearer {}", self.token);
        let body = json!({ "name": name, "token": token });
        let (status, answer) =
            self.ask("POST", "/v1/force-release", &[("Authorization", &operator)], &body.to_string());
        assert_eq!(status, 200, "{answer}");
    }

    /// Acquires a lock, and returns its fencing token.
    pub(crate) fn acquire(&self, session: &str, name: &str) -> u64 {
        let (status, answer) = self.of(session, "POST", &format!("/v1/locks?name={name}&wait=20s"));
        assert_eq!(status, 200, "{answer}");
        answer["locks"][0]["token"].as_u64().expect("a token")
    }
}

/// A stream of lock events, which ends after a minute.
pub(crate) struct Events(pub(crate) Box<dyn Iterator<Item = String>>);

impl Events {
    pub(crate) fn follow(service: &Service, query: &str) -> Events {
        let answer = agent().get(format!("{}/v1/events?{query}", service.url)).call().expect("events");
        assert_eq!(answer.headers()["x-accel-buffering"], "no");
        Events(Box::new(BufReader::new(answer.into_body().into_reader()).lines().map_while(Result::ok)))
    }

    pub(crate) fn next(&mut self, kind: &str) -> Value {
        let event = self.0.find(|line| line.starts_with("event: ")).expect("an event");
        assert_eq!(event, format!("event: {kind}"));
        let data = self.0.next().expect("data");
        serde_json::from_str(data.strip_prefix("data: ").expect("data")).expect("JSON")
    }

    /// Waits until a lock reaches the expected state.
    pub(crate) fn wait(&mut self, is_expected: impl Fn(&Value) -> bool) {
        while !is_expected(&self.next("lock")["lock"]) {}
    }
}
