//! Where a server listens: `HOST:PORT` or `unix:PATH`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::input::{find_character, quoted};
use crate::secret::{HIDDEN, can_be_secret};

/// Maximum path length of a local socket, in bytes. The system's limit is 108.
const UNIX_PATH_MAX_BYTES: usize = 100;
const TCP_MAX_BYTES: usize = 300;
/// Number of colons in an IPv6 address without `::`.
const IPV6_COLONS: usize = 7;

/// An address that can be dialled or listened on.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Endpoint {
    /// `HOST:PORT`. A host name is resolved again after a failed connection attempt, and after a few seconds.
    Tcp(String),
    /// `unix:PATH`, a local stream socket.
    Unix(PathBuf),
}

/// Why a string is not a valid address. It displays as a single line that says what to write instead.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{text} is not an address: {problem}{}", general_hint(.problem))]
pub struct EndpointError {
    /// The invalid text, in quotes.
    text: String,
    problem: String,
}

/// Returns the hint that ends the error message. It is empty if the problem comes with its own hint.
fn general_hint(problem: &str) -> &'static str {
    if problem.contains("; ") { "" } else { "; use HOST:PORT (127.0.0.1:7101) or unix:PATH" }
}

impl EndpointError {
    /// The error for input that may be a secret. It omits the exact problem, which would echo parts of the input.
    pub(crate) fn for_secret_input() -> Self {
        EndpointError { text: HIDDEN.into(), problem: "it looks like a key, a token or a password".into() }
    }
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<Self, EndpointError> {
        let parsed = match text.strip_prefix("unix:") {
            Some(path) => unix(path),
            None => tcp(text),
        };
        parsed.map_err(|problem| {
            if can_be_secret(text) {
                EndpointError::for_secret_input()
            } else {
                EndpointError { text: quoted(text), problem }
            }
        })
    }
}

fn unix(path: &str) -> Result<Endpoint, String> {
    if path.len() > UNIX_PATH_MAX_BYTES {
        return Err(format!("a Unix socket path must be at most {UNIX_PATH_MAX_BYTES} bytes long"));
    }
    crate::input::path(path.as_ref()).map(Endpoint::Unix)
}

/// Checks the syntax of `HOST:PORT`, without resolving the host. The error describes the first mistake.
fn tcp(text: &str) -> Result<Endpoint, String> {
    // URLs and lists also contain forbidden characters, but are checked first because each has its own hint.
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("it is a URL; leave out '{scheme}://' and any path"));
    }
    if let Some(position) = find_character(text.trim_end(), |c| c.is_whitespace() || ";|".contains(c)) {
        return Err(format!("it contains {position}; separate several addresses with commas"));
    }
    if let Some(position) = find_character(text, |c| !c.is_alphanumeric() && !"-._:[]%".contains(c)) {
        return Err(format!("it contains {position}"));
    }

    check_host_and_port(text)?;
    if text.len() > TCP_MAX_BYTES {
        return Err(format!("it is longer than {TCP_MAX_BYTES} bytes"));
    }
    Ok(Endpoint::Tcp(text.to_owned()))
}

/// Checks that the text has one host before its last colon, and a port number after it.
fn check_host_and_port(text: &str) -> Result<(), String> {
    let (host, port) = match text.rsplit_once(':') {
        // In `[::1]`, the last colon belongs to the host.
        Some((host, port)) if !port.ends_with(']') => (host, port),
        _ => return Err("the port is missing".into()),
    };
    if host.is_empty() {
        return Err("the host is missing".into());
    }

    let is_in_brackets = host.starts_with('[') && host.ends_with(']');
    if host.contains(':') && !is_in_brackets {
        let looks_like_ipv6 = text.contains("::") || text.matches(':').count() >= IPV6_COLONS;
        if looks_like_ipv6 {
            return Err("an IPv6 address must be in brackets, as in [::1]:7101".into());
        }
        return Err("it contains more than one port; separate addresses with commas".into());
    }

    if port.parse::<u16>().is_err() {
        return Err("the port must be a number from 0 to 65535".into());
    }
    Ok(())
}

impl TryFrom<String> for Endpoint {
    type Error = EndpointError;

    fn try_from(text: String) -> Result<Self, EndpointError> {
        text.parse()
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> String {
        endpoint.to_string()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Tcp(address) => f.write_str(address),
            Endpoint::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_prints_as_it_was_written() {
        for text in ["127.0.0.1:7101", "[::1]:7101", "db-1.example:80", "unix:/run/plumeria.sock"] {
            assert_eq!(text.parse::<Endpoint>().expect(text).to_string(), text);
        }
    }

    #[test]
    fn an_invalid_address_is_rejected_with_a_one_line_cause_and_fix() {
        for (text, cause) in [
            ("", "the port is missing"),
            ("localhost", "the port is missing"),
            (":7101", "the host is missing"),
            ("host:port", "a number from 0 to 65535"),
            ("host:70000", "a number from 0 to 65535"),
            ("::1:7101", "an IPv6 address must be in brackets"),
            ("2001:db8:0:0:0:0:0:4:7101", "an IPv6 address must be in brackets"),
            ("[::1]", "the port is missing"),
            ("a:7101:7102", "it contains more than one port; separate addresses with commas"),
            ("unix:", "it is empty"),
            ("unix:~/socket", "'~' is not expanded"),
            ("http://127.0.0.1:7101", "it is a URL; leave out 'http://'"),
            ("a:1;b:2", "it contains ';' (character 4); separate several addresses with commas"),
            ("a:1 b:2", "it contains a space (character 4); separate several"),
            ("a:1\r", "it contains a carriage return (character 4)"),
            ("\"a:1\"", "it contains '\"' (character 1)"),
            ("a:1/", "it contains '/' (character 4)"),
            ("*:7101", "it contains '*' (character 1)"),
            ("db\u{2013}1:80", "it contains '\u{2013}' (U+2013) (character 3)"),
            ("a\u{ff1a}1", "it contains '\u{ff1a}' (U+FF1A) (character 2)"),
        ] {
            let error = text.parse::<Endpoint>().expect_err(text).to_string();
            assert!(error.contains(cause) && error.matches("; ").count() == 1, "wanted: {cause}\n{error}");
            assert!(!error.contains(['\n', '\r']), "{error:?}");
        }
    }
}
