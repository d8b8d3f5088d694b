//! Builds the error message for an unreachable cluster. It states each reason once, with its remedy.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lock_client::{ConnectionFault, RefusalClass, check_connection};
use wire::balancer::{NO_OWN_PORT, may_be_own_port};
use wire::readable;

use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};

/// Timeout for the connections that check for a permanent fault, which delay the message.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// A shorter search must have failed with immediate errors, so showing its duration would wrongly suggest a timeout.
const SHOWN_WAIT_MIN: Duration = Duration::from_millis(100);

/// Builds the error, starting with `what`, for a search that found no primary. `tried` lists each address with its
/// response.
pub(crate) async fn no_primary_failure(
    what: &str,
    waited: Duration,
    tried: &[(String, String)],
    common: &Common,
) -> Failure {
    let fault = tokio::time::timeout(CHECK_TIMEOUT, permanent_fault(tried, common)).await.ok().flatten();
    let within = if waited < SHOWN_WAIT_MIN { String::new() } else { format!(" within {}", readable(waited)) };
    let failure = |reasons: &str, remedy: &str| {
        Failure::new(exit::UNAVAILABLE, format!("{what}{within} ({reasons})")).with_hint(remedy)
    };
    let reasons = group_by_reason(tried).join("; ");

    // A cause that has its own remedy needs no general advice.
    if let Some(ConnectionFault::Tls(problem)) = &fault
        && let Some((_, remedy)) = problem.split_once("; ")
    {
        return failure(&reasons.replace(&format!("; {remedy}"), ""), remedy);
    }

    let remedy = match fault {
        Some(ConnectionFault::CertificateMissing) => {
            let line = "the cluster accepts only TLS connections; set LOCK_TLS_CERT, LOCK_TLS_KEY and LOCK_TLS_CA, or \
                 LOCK_CREDENTIALS";
            return Failure::new(exit::UNAVAILABLE, line);
        }
        // These responses already say what to do.
        Some(ConnectionFault::Outdated(_)) => return Failure::new(exit::UNAVAILABLE, reasons),
        Some(ConnectionFault::Tls(problem)) if problem.starts_with(wire::HANDSHAKE_ENDED) => {
            "check the load balancer, if you use one, and the members' TLS settings"
        }
        Some(ConnectionFault::Tls(problem)) if problem.contains("configured cluster name") => {
            "correct --tls-cluster or LOCK_TLS_CLUSTER, or check that the endpoints belong to the right cluster"
        }
        Some(ConnectionFault::Tls(problem)) if !problem.contains("certificate") => {
            "check that a Plumeria member is listening at that address"
        }
        Some(_) => "check LOCK_TLS_CERT, LOCK_TLS_CA and LOCK_TLS_CLUSTER, or LOCK_CREDENTIALS",
        // The primary has already added the remedy for a limit.
        None if tried.iter().any(|(_, answer)| RefusalClass::of(answer) == RefusalClass::Limit) => {
            return Failure::new(exit::UNAVAILABLE, format!("{what}{within} ({reasons})"));
        }
        None if tried.iter().any(|(_, answer)| answer.contains("restored from a backup")) => {
            "try again after the waiting period, which 'lockctl status' shows"
        }
        None if may_be_own_port(tried.iter().map(|(_, answer)| &**answer)) => NO_OWN_PORT,
        None if tried.iter().any(|(_, answer)| answer.starts_with("refused: ")) => {
            "run 'lockctl status' to see the state of each member"
        }
        None => "check that the cluster is running, and that --endpoints or LOCK_ENDPOINTS lists its addresses",
    };
    failure(&reasons, remedy)
}

/// Whether a member only accepts TLS, but this client has no certificate.
pub(crate) async fn lacks_certificate(common: &Common) -> bool {
    common.tls.is_none() && permanent_endpoint_fault(common).await == Some(ConnectionFault::CertificateMissing)
}

/// Whether the member at this address is too old for this client.
pub(crate) async fn is_outdated(address: &str, common: &Common) -> bool {
    let checked = tokio::time::timeout(CHECK_TIMEOUT, check_connection(address, common.tls.as_ref())).await;
    matches!(checked, Ok(Err(ConnectionFault::Outdated(_))))
}

/// The first fault at the configured addresses that waiting would not fix.
pub(crate) async fn permanent_endpoint_fault(common: &Common) -> Option<ConnectionFault> {
    let addresses: Vec<_> = common.endpoints.iter().map(|endpoint| (endpoint.to_string(), String::new())).collect();
    tokio::time::timeout(CHECK_TIMEOUT, permanent_fault(&addresses, common)).await.ok().flatten()
}

/// The first fault at these addresses that waiting would not fix.
async fn permanent_fault(tried: &[(String, String)], common: &Common) -> Option<ConnectionFault> {
    let check = |(address, _): &(String, String)| {
        let address = address.clone();
        async move { check_connection(&address, common.tls.as_ref()).await }
    };
    let mut checks: FuturesUnordered<_> = tried.iter().map(check).collect();
    while let Some(checked) = checks.next().await {
        match checked {
            Ok(()) | Err(ConnectionFault::Other(_)) => {}
            Err(fault) => return Some(fault),
        }
    }
    None
}

/// "ADDRESS, ADDRESS: REASON" for each distinct reason.
pub(crate) fn group_by_reason(tried: &[(String, String)]) -> Vec<String> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for (address, reason) in tried {
        match groups.iter_mut().find(|(known, _)| known == reason) {
            Some((_, addresses)) if addresses.contains(&address.as_str()) => {}
            Some((_, addresses)) => addresses.push(address),
            None => groups.push((reason, vec![address])),
        }
    }
    groups.into_iter().map(|(reason, addresses)| format!("{}: {reason}", addresses.join(", "))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_and_each_of_its_addresses_is_stated_once() {
        let tried = [("h:1", "refused"), ("h:2", "silent"), ("h:3", "refused"), ("h:1", "refused")];
        let tried = tried.map(|(address, reason)| (address.to_owned(), reason.to_owned()));
        assert_eq!(group_by_reason(&tried), ["h:1, h:3: refused", "h:2: silent"]);
    }
}
