//! Expiry of a member's certificate.
//!
//! Open connections outlive their certificates, so a member with an expired certificate keeps serving until a
//! connection breaks, and nothing else would reveal the problem before then.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant, SystemTime};

use wire::Tls;

use crate::certificates::DAY;

/// Warnings begin at most this long before expiry. `contrib/prometheus/alerts.yaml` uses the same rule.
const WARNING_PERIOD_MAX: Duration = DAY.saturating_mul(30);
/// Warnings begin no earlier than the last quarter of the validity period, because automatic renewal tools act before
/// then.
const WARNING_PERIOD_DIVISOR: u32 = 4;
/// Interval between repeats of the same warning.
const WARNING_INTERVAL: Duration = DAY;
/// Interval between checks of the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks that other members will accept the certificate. They ignore the root CA's expiry.
///
/// # Errors
/// Returns a one-line message if it has expired.
pub(crate) fn check(tls: &Tls) -> Result<(), String> {
    let end = tls.end_without_authority();
    if SystemTime::now() <= end { Ok(()) } else { Err(expired_message(end, false)) }
}

/// Logs a daily warning while the certificate is about to expire or has expired.
pub(crate) async fn warn_about_expiry(tls: Tls) {
    let mut logged: Option<(String, Instant)> = None;
    loop {
        let is_new =
            |line: &String| logged.as_ref().is_none_or(|(last, at)| last != line || at.elapsed() >= WARNING_INTERVAL);
        if let Some(line) = warning(&tls.validity(), tls.ends_with_authority(), SystemTime::now()).filter(is_new) {
            tracing::warn!("{line}");
            logged = Some((line, Instant::now()));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn warning(validity: &RangeInclusive<SystemTime>, is_authority: bool, now: SystemTime) -> Option<String> {
    let end = *validity.end();
    let Ok(left) = end.duration_since(now) else { return Some(expired_message(end, is_authority)) };
    let notice =
        WARNING_PERIOD_MAX.min(end.duration_since(*validity.start()).unwrap_or_default() / WARNING_PERIOD_DIVISOR);
    (left < notice).then(|| {
        let end = humantime::format_rfc3339_seconds(end);
        if is_authority {
            format!("this member's CA expires at {end}; rotate the CA")
        } else {
            format!("this member's certificate expires at {end}; renew it, and the clients' certificates too")
        }
    })
}

fn expired_message(end: SystemTime, is_authority: bool) -> String {
    let end = humantime::format_rfc3339_seconds(end);
    if is_authority {
        format!("this member's CA expired at {end}, so some clients cannot connect; rotate the CA")
    } else {
        format!("this member's certificate expired at {end}, so new connections fail; renew it")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_begin_30_days_before_expiry_or_in_the_last_quarter_of_a_short_validity() {
        let day = |number: u32| SystemTime::UNIX_EPOCH + number * DAY;
        for (days, last_quiet) in [(365, 335), (8, 6)] {
            let on = |number| warning(&(day(0)..=day(days)), false, day(number));
            assert_eq!(on(last_quiet), None);
            assert!(on(last_quiet + 1).expect("a warning").contains("expires at"));
            assert!(on(days + 1).expect("a warning").contains("expired at"));
            let line = warning(&(day(0)..=day(days)), true, day(days + 1)).expect("a warning");
            assert!(line.starts_with("this member's CA expired at"), "{line}");
        }
    }
}
