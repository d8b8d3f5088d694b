//! The address of an OpenTelemetry collector that accepts OTLP over plain HTTP.

use std::fmt;
use std::str::FromStr;

use wire::Endpoint;
use wire::input::quoted;

/// Usual path for spans.
const PATH: &str = "/v1/traces";

/// An OpenTelemetry collector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collector {
    /// HOST:PORT.
    address: String,
    /// Begins with a slash.
    path: String,
}

impl FromStr for Collector {
    type Err = String;

    /// Parses `http://HOST:PORT` with an optional path. An error says what to write instead.
    fn from_str(text: &str) -> Result<Collector, String> {
        let refused = |problem: &str| {
            let text = quoted(text);
            format!("the collector URL {text} {problem}; use http://HOST:PORT or http://HOST:PORT{PATH}")
        };
        if text.starts_with("https:") {
            return Err(refused("uses https, which is not supported (a local collector can forward spans over TLS)"));
        }
        let rest = text.strip_prefix("http://").ok_or_else(|| refused("does not begin with http://"))?;
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));

        let malformed = "has an invalid host, port or path";
        let Ok(Endpoint::Tcp(address)) = address.parse() else { return Err(refused(malformed)) };
        let is_path_printable = path.bytes().all(|byte| byte.is_ascii_graphic());
        // Port 0 is valid only for a listener.
        if address.ends_with(":0") || !is_path_printable {
            return Err(refused(malformed));
        }
        let path = if path.is_empty() { PATH.to_owned() } else { format!("/{path}") };
        Ok(Collector { address, path })
    }
}

impl fmt::Display for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}{}", self.address, self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_an_http_url_with_a_port() {
        for (text, expected) in [
            ("http://127.0.0.1:4318", "http://127.0.0.1:4318/v1/traces"),
            ("http://[::1]:4318/", "http://[::1]:4318/v1/traces"),
            ("http://collector:80/a/b", "http://collector:80/a/b"),
        ] {
            assert_eq!(text.parse::<Collector>().map(|collector| collector.to_string()), Ok(expected.to_owned()));
        }
        for (text, expected) in [
            ("https://c:4318", "uses https"),
            ("c:4318", "does not begin with http://"),
            ("http://c", "use http://HOST:PORT"),
            ("http://:1", "use http://HOST:PORT"),
            ("http://c:0", "use http://HOST:PORT"),
            ("http://c:70000", "use http://HOST:PORT"),
            ("http://c:1/a b", "use http://HOST:PORT"),
            ("http://c:1/a\r\nX: y", "use http://HOST:PORT"),
        ] {
            let line = text.parse::<Collector>().expect_err("refused");
            assert!(line.contains(expected) && !line.contains('\n'), "{text:?}: {line}");
        }
    }
}
