//! Warnings about certificates that expire soon.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use wire::{Expected, Hello, Role, Tls, dial};

use crate::cluster::status::Cluster;
use crate::options::arguments::Common;

/// How long before a certificate expires we start to warn. For a short-lived certificate, it is a quarter of its
/// lifetime. Members use the same rule for the warnings they log.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);

/// Returns a warning for each certificate that expires soon, among those of this client, its CA, and the members that
/// responded.
pub(crate) async fn warnings(cluster: &Cluster, common: &Common) -> Vec<String> {
    let Some(tls) = &common.tls else { return Vec::new() };
    let now = SystemTime::now();
    let of_member = |(id, address): (u64, String)| async move {
        let endpoint = address.parse().ok()?;
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let dialled = dial(Some((tls, Expected::AnyMember)), &endpoint, &hello, cluster.timeout).await;
        warning(&format!("member {id}"), &dialled.ok()?.0.validity()?, now)
    };
    let members = join_all(cluster.responding_members().into_iter().map(of_member)).await;
    members.into_iter().chain([client_expiry_warning(tls)]).flatten().collect()
}

/// Returns a warning if this client's certificate or that of its CA expires soon.
pub(crate) fn client_expiry_warning(tls: &Tls) -> Option<String> {
    warning(if tls.ends_with_authority() { "the CA" } else { "this client" }, &tls.validity(), SystemTime::now())
}

/// Returns the cause and the remedy if this client's certificate has expired, in which case members reject its new
/// connections.
pub(crate) fn client_expired_message(tls: &Tls) -> Option<String> {
    let end = tls.end_without_authority();
    warning("this client", &(end..=end), SystemTime::now())
}

fn warning(owner: &str, validity: &RangeInclusive<SystemTime>, now: SystemTime) -> Option<String> {
    let life = validity.end().duration_since(*validity.start()).unwrap_or_default();
    let left = validity.end().duration_since(now).unwrap_or_default();
    let verb = if left.is_zero() { "expired" } else { "expires" };
    (left <= EXPIRY_WARNING_PERIOD.min(life / 4)).then(|| {
        format!("the certificate of {owner} {verb} at {}; renew it", humantime::format_rfc3339_seconds(*validity.end()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_starts_30_days_before_expiry_or_in_the_last_quarter_of_a_short_lifetime() {
        let day = |number: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(number * 24 * 3600);
        for (end, now, expected) in [(365, 334, false), (365, 336, true), (8, 5, false), (8, 7, true), (8, 9, true)] {
            assert_eq!(warning("member 1", &(day(0)..=day(end)), day(now)).is_some(), expected, "day {now} of {end}");
        }
    }
}
