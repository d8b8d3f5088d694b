//! Parsers for option values, and their error messages.

use core::net::IpAddr;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;
use wire::{input, readable};

use lock_client::reservation::{TERM_MAX, TERM_MIN, Term, check_holder};
use lock_client::{
    Endpoint, LEASE_MAX, LEASE_MIN, LockName, LockValue, OUTAGE_GRACE_MAX, OUTAGE_GRACE_MIN, PERIOD_MAX, TRANSFER_MAX,
};
use rustix::process::Pid;

use crate::platform::processes;

/// Updating `--watch` more often than this would put load on the cluster.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Minimum period for `--once-per`, because times are shown in seconds.
const PERIOD_MIN: Duration = Duration::from_secs(1);
/// Maximum duration. Longer ones are clamped to this, because they could overflow the clock.
const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3600);
/// Maximum length of a lock name, client name or identity, and therefore of a prefix.
pub(crate) const NAME_MAX_BYTES: usize = 255;

pub(crate) fn endpoint(text: &str) -> Result<Endpoint, String> {
    text.trim().parse().map_err(|error: lock_client::EndpointError| error.to_string())
}

/// Parses an address at which other members can reach a member.
pub(crate) fn member_address(text: &str) -> Result<Endpoint, String> {
    if let Some((id, address)) = text.split_once('=') {
        return Err(format!("omit '{id}=' and pass only the address, {address}"));
    }
    if let Some(address) = text.strip_suffix("/witness") {
        return Err(format!("to add a witness, use {address} --witness"));
    }
    let address = endpoint(text)?;
    match &address {
        Endpoint::Unix(path) if path.is_relative() => Err("the path of the socket must start with '/'".to_owned()),
        Endpoint::Tcp(text) if text.ends_with(":0") => {
            Err("port 0 cannot be reached; use the member's actual port".to_owned())
        }
        Endpoint::Tcp(text) if ["0.0.0.0", "[::]", "*"].contains(&host(text)) => {
            Err(format!("{} is a wildcard address; use an address that all members can reach", host(text)))
        }
        _ => Ok(address),
    }
}

/// The part before the port.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Whether an address is only reachable from its own host, as a loopback address or a Unix socket is.
pub(crate) fn is_local(address: &str) -> bool {
    if address.starts_with("unix:") {
        return true;
    }
    let host = host(address).trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

pub(crate) fn lock_name(text: &str) -> Result<LockName, String> {
    LockName::new(text).map_err(|error| error.to_string())
}

/// Parses a prefix, client name or identity. Unlike a lock name, it can be any short string.
pub(crate) fn short_text(text: &str) -> Result<String, String> {
    if text.len() > NAME_MAX_BYTES {
        return Err(format!("the value must be at most {NAME_MAX_BYTES} bytes long, not {}", text.len()));
    }
    Ok(text.to_owned())
}

pub(crate) fn lock_value(text: &str) -> Result<LockValue, String> {
    LockValue::new(text).map_err(|error| error.to_string())
}

pub(crate) fn process(text: &str) -> Result<Pid, String> {
    processes::pid(text)
        .ok_or_else(|| "expected a process id, such as $$ in a script or $$PPID in a Makefile".to_owned())
}

pub(crate) fn bench_prefix(text: &str) -> Result<LockName, String> {
    match text.len() {
        0..=128 => lock_name(text),
        _ => Err("the prefix must be at most 128 bytes long, to leave room for the rest of each lock name".to_owned()),
    }
}

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    Ok(input::duration(text)?.min(DURATION_MAX))
}

/// Parses a wait's time limit, for which the user may try a word such as "forever".
pub(crate) fn wait(text: &str) -> Result<Duration, String> {
    if text.contains(|character: char| character.is_ascii_digit()) {
        return duration(text);
    }
    duration(text).map_err(|problem| format!("{problem}; to wait without a limit, omit the option"))
}

pub(crate) fn term(text: &str) -> Result<Term, String> {
    if text.trim().eq_ignore_ascii_case("forever") {
        return Ok(Term::Forever);
    }
    let term = duration_in(text, TERM_MIN..=TERM_MAX).and_then(Term::new);
    term.map_err(|problem| format!("{problem}; for a reservation that never expires, use --forever"))
}

pub(crate) fn holder(text: &str) -> Result<String, String> {
    check_holder(text).map(|()| text.to_owned())
}

fn duration_in(text: &str, range: RangeInclusive<Duration>) -> Result<Duration, String> {
    check_range(input::duration(text)?, range)
}

fn check_range(duration: Duration, range: RangeInclusive<Duration>) -> Result<Duration, String> {
    if !range.contains(&duration) {
        return Err(format!(
            "the duration must be between {} and {}",
            readable(*range.start()),
            readable(*range.end())
        ));
    }
    Ok(duration)
}

pub(crate) fn within(text: &str) -> Result<Duration, String> {
    duration_in(text, Duration::from_millis(1)..=TRANSFER_MAX)
}

pub(crate) fn offset(text: &str) -> Result<Duration, String> {
    if text.trim().starts_with('-') {
        return Err(
            "an offset cannot be negative; subtract the time from the period instead (for example, to start a \
             1d period 1h earlier, use --offset=23h)"
                .to_owned(),
        );
    }
    duration(text)
}

pub(crate) fn max_hold(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("the duration must be greater than 0; for no limit, omit the option".to_owned()),
        max_hold => Ok(max_hold),
    }
}

pub(crate) fn outage_grace(text: &str) -> Result<Duration, String> {
    let grace = duration(text)?;
    if !grace.is_zero() && !(OUTAGE_GRACE_MIN..=OUTAGE_GRACE_MAX).contains(&grace) {
        return Err("the grace period must be 0, or at least 1s and at most 24h".to_owned());
    }
    Ok(grace)
}

pub(crate) fn period(text: &str) -> Result<Duration, String> {
    check_range(input::period(text, "use --schedule for them")?, PERIOD_MIN..=PERIOD_MAX)
}

/// Parses an integer in this range.
pub(crate) fn number<N>(range: RangeInclusive<N>) -> impl Fn(&str) -> Result<N, String> + Clone
where
    N: FromStr + PartialOrd + Display + Clone,
{
    move |text| {
        let number = text.trim().parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("expected a whole number from {} to {}", range.start(), range.end()))
    }
}

/// Parses a limit or a weight.
pub(crate) fn units(text: &str) -> Result<u32, String> {
    number(1..=u32::MAX)(text)
}

pub(crate) fn member_id(text: &str) -> Result<u64, String> {
    text.trim().parse().map_err(|_| "expected a member's number, as shown by 'lockctl members'".to_owned())
}

pub(crate) fn interval(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        interval if interval < INTERVAL_MIN => Err(format!("the interval must be at least {}", readable(INTERVAL_MIN))),
        interval => Ok(interval),
    }
}

pub(crate) fn lease(text: &str) -> Result<Duration, String> {
    duration_in(text, LEASE_MIN..=LEASE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_has_a_fixed_length() {
        for (text, seconds) in [("1s", 1), ("1h 30m", 5400), ("1 day", 86_400), ("1week", 604_800)] {
            assert_eq!(period(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["1M", "1month", "2 months", "1y", "1d 1year"] {
            assert!(period(text).expect_err(text).contains("months and years differ"), "{text}");
        }
        for text in ["0s", "999ms", "367d", "daily", "60", ""] {
            assert!(period(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_duration_that_could_overflow_the_clock_is_clamped() {
        assert_eq!(duration("9999y"), Ok(DURATION_MAX));
    }

    #[test]
    fn a_member_address_must_be_reachable_by_other_members() {
        for text in ["10.0.0.4:7101", "db4.example:7101", "[2001:db8::4]:7101", "unix:/run/plumeria/4"] {
            assert!(member_address(text).is_ok(), "{text}");
        }
        for (text, expected) in [
            ("4=127.0.0.1:7104", "omit '4='"),
            ("10.0.0.4:7101/witness", "10.0.0.4:7101 --witness"),
            ("0.0.0.0:7101", "wildcard address"),
            ("[::]:7101", "wildcard address"),
            ("10.0.0.4:0", "port 0"),
            ("unix:run/4", "start with '/'"),
        ] {
            let error = member_address(text).expect_err(text);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn only_loopback_addresses_and_local_sockets_are_local() {
        for here in ["127.0.0.1:7101", "127.8.0.1:1", "[::1]:7101", "localhost:7101", "unix:/run/x"] {
            assert!(is_local(here), "{here}");
        }
        for elsewhere in ["10.0.0.1:7101", "db1:7101", "[2001:db8::1]:7101", "127.evil.example:1", "0.0.0.0:7101"] {
            assert!(!is_local(elsewhere), "{elsewhere}");
        }
    }
}
