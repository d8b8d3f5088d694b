//! A real S3 server for tests: SeaweedFS, on loopback addresses, with one empty bucket.
//!
//! Its `weed` binary must be in `PATH`, and is available in conda-forge's `seaweedfs` package. Give clients the
//! endpoint, the region and both keys, so that they do not contact any other address for defaults.
//!
//! A [`Proxy`] in front of the server injects faults into requests.

mod proxy;

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use test_cluster::DEADLINE;
use test_cluster::address::free_ports;

pub use proxy::{Counts, Fault, Proxy, Request, random_rule};

/// Name of the bucket.
pub const BUCKET: &str = "test";
/// Region of the bucket.
pub const REGION: &str = "us-east-1";
/// Access key id of the only user.
pub const ACCESS_KEY: &str = "test";
/// Secret access key of the only user.
pub const SECRET_KEY: &str = "test-secret";

/// The parts of the server. Each has a port for HTTP and one for gRPC.
const COMPONENTS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// A running server. Dropping it kills the process and deletes the data.
#[derive(Debug)]
pub struct S3Server {
    process: Child,
    /// HTTP and gRPC port of each of [`COMPONENTS`].
    ports: Vec<[u16; 2]>,
    dir: TempDir,
}

/// Returns the path of the server binary, or `None` if it is not installed.
pub fn binary_path() -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join("weed")).find(|path| path.is_file())
}

impl S3Server {
    /// Starts a server with its data under `files`, and waits until it accepts uploads. This takes about 18 s.
    ///
    /// # Panics
    /// Panics if the binary is missing or fails to start.
    pub fn start(files: &Path) -> Self {
        let program = binary_path().expect("`weed` is in PATH; conda-forge has it in the package seaweedfs");
        let dir = TempDir::with_prefix_in("s3-", files).expect("a directory");
        let keys = format!(r#"{{"accessKey":"{ACCESS_KEY}","secretKey":"{SECRET_KEY}"}}"#);
        let users = format!(r#"{{"identities":[{{"name":"test","credentials":[{keys}],"actions":["Admin"]}}]}}"#);
        fs::write(dir.path().join("users.json"), users).expect("written");
        let ports = free_ports(2 * COMPONENTS.len()).as_chunks().0.to_vec();

        let mut command = Command::new(program);
        command.env_clear().env("HOME", dir.path()).current_dir(dir.path());
        command.args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        command.args(["-master.peers=none", "-master.telemetry=false", "-master.volumeSizeLimitMB=1024"]);
        command.args(["-volume.max=32", "-volume.minFreeSpace=0", "-filer", "-filer.localSocket=filer.sock"]);
        command.args(["-s3", "-s3.config=users.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"]);
        for (part, [http, grpc]) in COMPONENTS.iter().zip(&ports) {
            command.args([format!("-{part}.port={http}"), format!("-{part}.port.grpc={grpc}")]);
        }
        let log = File::create(dir.path().join("log")).expect("a log");
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().expect("it starts");

        let server = S3Server { process, ports, dir };
        server.wait_for("s3", "GET /status");
        // The filer needs no signature, and each of its directories under /buckets is a bucket.
        server.wait_for("filer", &format!("POST /buckets/{BUCKET}/"));
        // A master that has a volume delays uploads and further volumes until 15 s after it starts, which can exhaust a
        // client's retries. This request does the waiting instead, and creates the 7 volumes that the first upload
        // would.
        server.wait_for("master", &format!("GET /vol/grow?collection={BUCKET}&count=7"));
        server
    }

    /// Returns the server's URL, for path-style requests.
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port("s3"))
    }

    /// Returns the process id, for tests that pause the server.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    fn port(&self, part: &str) -> u16 {
        self.ports[COMPONENTS.iter().position(|known| *known == part).expect("a part of the server")][0]
    }

    /// Retries a request until it succeeds.
    fn wait_for(&self, part: &str, request: &str) {
        let started = Instant::now();
        while !send_request(self.port(part), request).is_ok_and(|answer| answer.starts_with("HTTP/1.0 20")) {
            let log = || fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            assert!(started.elapsed() < 2 * DEADLINE, "SeaweedFS does not answer {request}:\n{}", log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Returns the status line. The server sometimes leaves the connection open after responding.
fn send_request(port: u16, request: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    let mut answer = String::new();
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.write_all(format!("{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
    BufReader::new(stream).read_line(&mut answer)?;
    Ok(answer)
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.process.kill());
        drop(self.process.wait());
        // There is no flag to relocate these sockets.
        for (part, [_, grpc]) in COMPONENTS.iter().zip(&self.ports) {
            drop(fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{grpc}.sock")));
        }
    }
}
