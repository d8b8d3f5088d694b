//! Finds free ports on this host, for commands like `dev`.

use std::io;
use std::net::TcpListener;

use wire::Endpoint;

/// Binds `count` ports starting at `first`, or any free ones if `first` is 0. They stay bound until the result is
/// dropped.
///
/// # Errors
/// Returns a one-line message with the port that cannot be used and the `flag` that selects others.
pub fn free_ports(flag: &str, first: u16, count: u16) -> Result<Vec<TcpListener>, String> {
    if first.checked_add(count - 1).is_none() {
        return Err(format!("{count} ports starting at {first} would exceed 65535; choose a lower {flag}"));
    }
    let bind = |offset| {
        let port = if first == 0 { 0 } else { first + offset };
        TcpListener::bind(("127.0.0.1", port)).map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => {
                format!("port {port} is in use; stop the process that uses it, or choose another {flag}")
            }
            _ => format!("cannot listen on port {port}: {error}; choose another {flag}"),
        })
    };
    (0..count).map(bind).collect()
}

/// Returns the addresses of these ports.
///
/// # Errors
/// Fails if the system does not report an address.
pub fn endpoints(ports: &[TcpListener]) -> Result<Vec<Endpoint>, String> {
    let endpoint = |listener: &TcpListener| {
        let address = listener.local_addr().map_err(|error| error.to_string())?;
        address.to_string().parse::<Endpoint>().map_err(|error| error.to_string())
    };
    ports.iter().map(endpoint).collect()
}
