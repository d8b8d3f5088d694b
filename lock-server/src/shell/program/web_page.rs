//! The web page and HTTP API for `dev`. They run `lockctl serve` as a separate process, because the server does not use
//! the client library.

use std::fs::File;
use std::future::ready;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rsm_service::shell;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;
use wire::Endpoint;

use crate::shell::options::flags::DevFlags;
use crate::shell::program::open_port::{OpenPort, Upstream};

/// Default port of `lockctl serve`.
const PORT: u16 = 7180;
/// How long to wait for the service to print its address.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A running service, which is stopped when this value is dropped.
#[derive(Debug)]
pub(crate) struct WebPage {
    _process: Child,
    /// The page's URL.
    pub(crate) url: String,
    /// Path of the access token file. If other hosts can connect, this is the token itself, because they cannot read
    /// the file.
    pub(crate) token: String,
}

impl WebPage {
    /// Starts `lockctl` for the cluster at `endpoints`. The shell looks for the binary in the same places as for an
    /// `--exec` command. `lockctl`'s log and token go in `dir`.
    ///
    /// # Errors
    /// Fails with a one-line message that says why there is no page.
    pub(crate) async fn start(endpoints: &str, dir: &Path, flags: &DevFlags) -> Result<Self, String> {
        // The page uses `PORT`, unless that is taken or `--base-port 0` asks for arbitrary ports. With port 0, the
        // system chooses a free one.
        let is_free = flags.base_port != 0 && TcpListener::bind(("127.0.0.1", PORT)).is_ok();
        let port = if is_free { PORT } else { 0 };

        // The service refuses to listen for other hosts without an HTTPS certificate, so this process opens the port
        // and forwards it to the service's local socket.
        let socket = dir.join("web.sock");
        let (open_port, listen, protection) = if flags.insecure_listen_anywhere {
            let open_port =
                OpenPort::bind(port).await.map_err(|error| format!("cannot listen on port {port}: {error}"))?;
            // `--require-token` makes the service demand its token in every request, and accept any host name. By
            // default it rejects the names by which other hosts reach this one.
            (Some(open_port), format!("unix:{}", socket.display()), "--require-token")
        } else {
            (None, format!("127.0.0.1:{port}"), "")
        };

        let log_path = dir.join("web-page.log");
        let log = File::create(&log_path).map_err(|error| format!("{}: {error}", log_path.display()))?;
        // If the user has not chosen a token and the file is missing, the service writes a random token to it.
        let token_path = dir.join("web-token");
        if let Some(token) = &flags.web_token
            && !token.is_empty()
        {
            write_token(&token_path, token).map_err(|error| format!("{}: {error}", token_path.display()))?;
        }

        // With `exec`, the service itself is a child of this process. It exits when the process given by `--parent`
        // does.
        let mut service = shell(&format!(
            "exec lockctl serve --listen \"$WEB_LISTEN\" {protection} --token-file \"$WEB_TOKEN\" --parent {}",
            std::process::id()
        ));
        // Inherited credentials belong to another cluster.
        service.env_remove(wire::credentials::VARIABLE);
        service.env("LOCK_ENDPOINTS", endpoints).env("WEB_LISTEN", listen).env("WEB_TOKEN", &token_path);
        // In its own process group, the service does not get the terminal's Ctrl-C. It is stopped when the page is
        // dropped.
        service.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        let mut process = service.spawn().map_err(|error| error.to_string())?;
        let mut output = process.stdout.take().ok_or("cannot read the output of lockctl serve")?;
        let url = wait_for_url(&mut output, &log_path).await?;

        let mut page = WebPage { url, token: token_path.display().to_string(), _process: process };
        if let Some(open_port) = open_port {
            // The service has reported its local socket. Users on other hosts need the open port instead, and the token
            // itself, because they cannot read its file.
            page.url = format!("http://127.0.0.1:{}", open_port.number);
            page.token = std::fs::read_to_string(token_path).map_err(|error| error.to_string())?.trim().to_owned();
            // A cluster member must be told that a connection is forwarded from another host. The web service is not a
            // member, so it only gets the bytes that the client sends.
            open_port.forward(Upstream::WebPage, move || ready(Some(Endpoint::Unix(socket.clone()))));
        }
        Ok(page)
    }
}

/// Writes the access token. A new file is readable only by this user.
fn write_token(path: &Path, token: &str) -> std::io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    writeln!(file, "{token}")
}

/// Returns the address that the service prints on its first line. If there is none, fails with the last line of its
/// log.
async fn wait_for_url(output: &mut ChildStdout, log_path: &Path) -> Result<String, String> {
    let mut lines = BufReader::new(output).lines();
    let first_line = timeout(START_TIMEOUT, lines.next_line()).await;
    if let Ok(Ok(Some(line))) = first_line
        && let Some(url) = line.strip_prefix("serving at ")
    {
        return Ok(url.to_owned());
    }

    let log = std::fs::read_to_string(log_path).unwrap_or_default();
    Err(log.lines().last().unwrap_or("lockctl serve did not start").to_owned())
}
