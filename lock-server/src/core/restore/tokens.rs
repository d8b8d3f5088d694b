//! Chooses the number above which a restored cluster's fencing tokens begin.
//!
//! # Why tokens keep rising
//!
//! The old cluster may have granted locks that no source knows about, so the number is above each of these:
//!
//! - the tokens of all sources, and `--token-floor`.
//! - this host's time in µs since 1970. A cluster's tokens jump at most to the wall-clock time, and it executes fewer
//!   than a million ops per second, so its tokens stay below the current time.
//! - for tokens that were ahead of the clock, the ops that could have followed: a million for each second of the
//!   source's age, which is taken to be at least [`AGE_MIN_US`].
//!
//! With `--small-tokens`, the operator vouches for the floor, and the clock is ignored.
//!
//! # The kind of tokens
//!
//! The new cluster uses counter tokens with `--small-tokens`, and clock tokens otherwise. If the old cluster used
//! counter tokens, the operator must choose, because neither is a safe default: only the operator knows a floor, and 16
//! digits can permanently overflow applications' columns.

/// Fencing tokens stay below this number, up to which floating-point numbers are exact. As a timestamp, it falls in
/// 2255.
const TOKENS_END: u64 = 1 << 53;
/// How far in the future a backup may be dated, in µs.
const CLOCK_SKEW_MAX_US: u64 = 60_000_000;
/// How far a token may be ahead of the clock and still count as skew between two good clocks, in µs.
const LEAD_MAX_US: u64 = 2_000_000;
/// Minimum assumed age of a source, in µs. A directory does not record when its member fell behind.
const AGE_MIN_US: u64 = 3_600_000_000;

/// The highest token in a source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownToken {
    pub(super) token: u64,
    /// When it was the cluster's highest token, in µs since 1970, if known.
    pub(super) at_us: Option<u64>,
}

/// What the operator requested.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TokenChoice {
    /// 0 without `--token-floor`.
    pub(super) floor: u64,
    /// Whether the operator passed `--small-tokens`.
    pub(super) is_small: bool,
    /// Whether the old cluster had counter tokens, and the operator has not chosen a kind for the new one.
    pub(super) is_undecided: bool,
}

/// Returns the op after which the new cluster begins, and perhaps a warning. A fencing token is the number of the op
/// that grants it, so all new tokens are above the result.
pub(super) fn choose_starting_op(
    sources: &[KnownToken],
    choice: TokenChoice,
    now_us: u64,
) -> Result<(u64, Option<String>), String> {
    let TokenChoice { floor, is_small, is_undecided } = choice;
    let known = sources.iter().map(|source| source.token).max().unwrap_or_default();
    if is_undecided {
        return Err(
            "nothing was restored, because you must choose how the old cluster's counter tokens continue; to keep \
             them small, pass --small-tokens with a --token-floor above every token that it issued; or pass \
             --clock-tokens to switch permanently to 16-digit tokens, which your applications must store in 64 bits"
                .into(),
        );
    }
    if is_small && floor < known {
        return Err(format!(
            "--small-tokens needs a --token-floor above all tokens of the old cluster, which reached at least {known}"
        ));
    }

    // The wall-clock time is only above the lost tokens if this host's clock is not behind, and a source from the
    // future shows that it is. The operator must then supply the bound with `--token-floor`, where 0 means none.
    let latest_plausible_us = now_us.saturating_add(CLOCK_SKEW_MAX_US);
    let is_clock_behind = sources.iter().any(|source| source.at_us > Some(latest_plausible_us));
    if is_clock_behind && floor == 0 {
        return Err(
            "the backup's time is ahead of this host's clock, so fencing tokens could go backwards; correct this \
             host's clock, or pass the highest token that your databases have seen as --token-floor"
                .into(),
        );
    }

    let op = if is_small { floor } else { floor.max(known).max(lost_token_bound(sources, now_us)) };
    // The other half of the range is for the new cluster's ops.
    if op >= TOKENS_END / 2 {
        return Err(format!(
            "fencing tokens would begin above {op}, too close to their limit {TOKENS_END}; correct this host's clock \
             (it reads {now_us} microseconds since 1970) or --token-floor"
        ));
    }
    Ok((op, ahead_of_clock_warning(op, now_us)))
}

/// Returns an upper bound on the tokens that the old cluster issued after the sources' states.
fn lost_token_bound(sources: &[KnownToken], now_us: u64) -> u64 {
    let mut bound = now_us;
    for source in sources {
        let at_us = source.at_us.unwrap_or(now_us).min(now_us);
        let was_ahead_of_clock = source.token > at_us.saturating_add(LEAD_MAX_US);
        if was_ahead_of_clock {
            // At most one op per µs can have followed.
            let age_us = (now_us - at_us).max(AGE_MIN_US);
            bound = bound.max(source.token.saturating_add(age_us));
        }
    }
    bound
}

/// Returns a warning if the tokens after `op` are ahead of the clock.
fn ahead_of_clock_warning(op: u64, now_us: u64) -> Option<String> {
    if op.saturating_sub(now_us) <= LEAD_MAX_US {
        return None;
    }
    Some(format!(
        "fencing tokens jump to {op}, which is {} s ahead of this host's clock; if the old cluster's tokens were even \
         higher, restore again with the highest token that your databases have seen as --token-floor",
        (op - now_us) / 1_000_000
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: u64 = 1 << 50;
    const DAY_US: u64 = 86_400_000_000;
    const PLAIN: TokenChoice = TokenChoice { floor: 0, is_small: false, is_undecided: false };

    fn starting_op(token: u64, at_us: Option<u64>, choice: TokenChoice) -> Result<(u64, String), String> {
        let (op, warning) = choose_starting_op(&[KnownToken { token, at_us }], choice, NOW_US)?;
        Ok((op, warning.unwrap_or_default()))
    }

    #[test]
    fn tokens_begin_above_the_sources_the_clock_and_the_floor() {
        assert_eq!(starting_op(NOW_US - 9, None, PLAIN), Ok((NOW_US, String::new())));
        assert_eq!(starting_op(NOW_US + 9, Some(NOW_US), PLAIN), Ok((NOW_US + 9, String::new())));
        assert_eq!(
            starting_op(NOW_US, None, TokenChoice { floor: NOW_US + 7, ..PLAIN }),
            Ok((NOW_US + 7, String::new()))
        );
        assert_eq!(choose_starting_op(&[], PLAIN, NOW_US), Ok((NOW_US, None)));
        for (floor, now_us) in [(1 << 53, 1), (1, 1 << 52), (u64::MAX, 1)] {
            let line = choose_starting_op(&[], TokenChoice { floor, ..PLAIN }, now_us).expect_err("no room");
            assert!(line.contains("correct this host's clock"), "{line}");
        }
    }

    #[test]
    fn tokens_that_were_ahead_of_the_clock_leave_room_for_the_lost_grants() {
        let ahead = NOW_US + DAY_US;
        for (token, at_us, expected) in [
            (ahead, None, ahead + AGE_MIN_US),
            (ahead, Some(NOW_US - DAY_US), ahead + DAY_US),
            (NOW_US - DAY_US, Some(NOW_US - 2 * DAY_US), ahead),
        ] {
            let (op, warning) = starting_op(token, at_us, PLAIN).expect("room");
            assert!(op == expected && warning.contains("ahead of this host's clock"), "{op} {warning}");
        }
    }

    #[test]
    fn a_host_whose_clock_is_behind_the_backup_time_needs_a_token_floor() {
        let later = Some(NOW_US + DAY_US);
        assert!(starting_op(1, later, PLAIN).is_err_and(|line| line.contains("--token-floor")));
        assert!(starting_op(1, later, TokenChoice { floor: 9, ..PLAIN }).is_ok());
    }

    #[test]
    fn small_tokens_begin_at_a_floor_above_the_sources() {
        let small = |floor| starting_op(500, None, TokenChoice { floor, is_small: true, ..PLAIN });
        assert_eq!(small(900), Ok((900, String::new())));
        assert!(small(499).is_err_and(|line| line.contains("at least 500")));
    }
}
