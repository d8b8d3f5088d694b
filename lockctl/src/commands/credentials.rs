//! `lockctl credentials`: packs a client's settings into a single line.

use serde_json::json;
use wire::TlsSource;
use wire::input::Endpoints;

use crate::options::arguments::Common;
use crate::options::variables::complete_with;
use crate::output::failure::{Failure, exit};
use crate::output::{print, print_json};

/// Prints the packed settings.
pub(crate) fn pack(mut common: Common) -> Result<u8, Failure> {
    let list = |endpoints: Endpoints| endpoints.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let pack = |tls: TlsSource, endpoints: Option<Endpoints>| endpoints.map(|it| tls.pack(list(it))).transpose();
    let Some(credentials) = complete_with(&mut common, pack).map_err(Failure::usage)?.flatten() else {
        return Err(Failure::usage(
            "creating a credentials string requires --endpoints, --tls-cert, --tls-key and --tls-ca",
        ));
    };
    if common.json {
        print_json(&json!({ "credentials": credentials.line() }))?;
    } else {
        print(&(credentials.line() + "\n"))?;
    }
    Ok(exit::OK)
}
