//! Bugs that tests inject one at a time, to see that other tests find them.
//!
//! The cores ask `is`, which is the constant `false` in a normal build. With the feature `mutants`,
//! it returns what `switch_on` set for this thread. So a simulator on one thread switches a bug on
//! for all of its clients, and tests on other threads are not affected. The threads of a
//! [`crate::LockClient`] are not affected either.

bug_switch::known_bugs! {
    /// An injected bug. Its description begins with the number of the rule that it breaks, if there is one.
    pub enum Mutant {
        /// L2: the lease counts from the arrival of the answer, not from the sending of the keep-alive.
        LeaseFromAnswer = "lease-from-answer",
        /// L9: the client uses its lease until the end.
        NoMargin = "no-margin",
        /// L2: the client treats each answer as the answer to the newest keep-alive.
        AnyStamp = "any-stamp",
        /// The client follows a revoke whatever grant it names.
        RevokeAnyToken = "revoke-any-token",
        /// L12: the client ignores a revoke of a grant that it does not know.
        IgnoresUnknownGrant = "ignores-unknown-grant",
        /// L13: the client uses the grant that an acquire finds when it has overtaken a release.
        UsesAlreadyHeld = "uses-already-held",
        /// L10: guards that died become valid again when the lease is renewed.
        ResumeRevivesGuards = "resume-revives-guards",
        /// L11: the client never repeats a queued acquire.
        NeverAsksAgain = "never-asks-again",
        /// After a broken connection the client uses some request numbers again.
        ReusesNumbers = "reuses-numbers",
        /// L12: the client keeps a lock that was granted after it cancelled the acquire.
        KeepsCancelledGrant = "keeps-cancelled-grant",
        /// A user upgrades while other users of the same client have the lock.
        UpgradesBesideReaders = "upgrades-beside-readers",
        /// L14: a lock that others want serves local users without a limit.
        AdmitsForEver = "admits-for-ever",
        /// L16: the client never attaches a session again whose notices do not arrive.
        TrustsCallback = "trusts-callback",
        /// L17: the client releases a lock before the program has flushed.
        ReleasesUnflushed = "releases-unflushed",
        /// L23: the client uses a lock after an operator has ended its grant.
        IgnoresForce = "ignores-force",
        /// L27: the client keeps a lock with a value cached, and serves other users with that grant.
        CachesValue = "caches-value",
        /// L28: the client releases a grant whose guard became invalid before the time that it reported.
        BreaksPromise = "breaks-promise",
        /// L34: the client does not release a permit whose user has stopped waiting.
        ForgetsQueuedPermit = "forgets-queued-permit",
        /// L23: the client uses a permit after an operator has taken it.
        IgnoresForcedPermit = "ignores-forced-permit",
        /// L30: on a new connection, the client attaches only one of its sessions.
        AttachesOne = "attaches-one",
        /// L31: the renewal of one session counts for all sessions of its connection.
        SharesRenewal = "shares-renewal",
        /// L32: the client ignores the time over which the primary asks it to spread its reconnects.
        Stampedes = "stampedes",
        /// C14: a suspended guard is valid again although an operator has taken its lock.
        GraceIgnoresForce = "grace-ignores-force",
        /// C14: a suspended client treats the refusal of its evicted session as a renewal.
        GraceIgnoresEviction = "grace-ignores-eviction",
        /// C14: a suspended client resumes on an answer that is so old that its session may have expired.
        GraceIgnoresExpiry = "grace-ignores-expiry",
        /// L45: the client tells the primary that it uses a lock that it has only cached.
        CachedIsInUse = "cached-is-in-use",
    }
}

/// Whether an injected bug is switched on. Assertions then leave it to the tests to find the bug.
pub(crate) fn is_any() -> bool {
    MUTANTS.iter().any(|(_, mutant)| is(*mutant))
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::core::cache::tests::scenarios::{self as lock, forced, mode_change, turns};
    use crate::core::permits::tests as permits;
    use crate::core::session::tests as lease;
    use crate::shell::tests::session::{self, promises};

    /// A test for each bug. It passes without the bug and fails with it.
    const SCENARIOS: [(Mutant, fn()); MUTANTS.len()] = [
        (Mutant::LeaseFromAnswer, lease::l2_a_lease_counts_from_the_sending_of_the_stamp_that_was_answered),
        (Mutant::NoMargin, session::l9_the_client_treats_its_lease_as_over_a_margin_earlier_than_the_server),
        (Mutant::AnyStamp, lease::l2_a_lease_counts_from_the_sending_of_the_stamp_that_was_answered),
        (Mutant::RevokeAnyToken, lock::a_late_notice_about_an_earlier_grant_changes_nothing),
        (Mutant::IgnoresUnknownGrant, lock::l12_a_revoke_of_an_unknown_grant_is_answered_with_a_release),
        (Mutant::UsesAlreadyHeld, lock::l13_an_acquire_that_overtakes_its_release_does_not_get_the_old_token),
        (Mutant::ResumeRevivesGuards, session::l10_guards_that_died_with_the_lease_stay_dead_when_the_lease_is_renewed),
        (Mutant::NeverAsksAgain, session::waits::l11_an_acquire_that_the_list_lacks_is_repeated_until_it_has_an_answer),
        (Mutant::ReusesNumbers, session::request_numbers_continue_after_a_broken_connection),
        (Mutant::KeepsCancelledGrant, lock::l12_an_acquire_without_a_waiter_is_cancelled_and_its_grant_is_not_used),
        (
            Mutant::UpgradesBesideReaders,
            mode_change::an_upgrade_beside_a_local_user_or_waiter_or_under_a_revoke_is_refused_at_once,
        ),
        (Mutant::AdmitsForEver, turns::l14_after_a_revoke_at_most_sixteen_users_that_waited_before_are_served),
        (Mutant::TrustsCallback, session::l16_a_session_is_attached_again_if_a_revoke_comes_only_with_a_keep_alive),
        (Mutant::ReleasesUnflushed, lock::a_revoked_free_lock_is_flushed_and_then_released),
        (
            Mutant::IgnoresForce,
            forced::l23_the_end_of_a_grant_by_force_is_confirmed_without_a_flush_when_its_guard_is_dropped,
        ),
        (Mutant::CachesValue, turns::l27_a_grant_with_a_value_serves_no_user_after_its_last_one),
        (
            Mutant::BreaksPromise,
            promises::l28_after_a_step_of_the_time_of_day_a_lock_in_use_is_kept_for_the_reported_time,
        ),
        (
            Mutant::ForgetsQueuedPermit,
            permits::l34_a_user_that_stops_waiting_releases_its_permit_unless_the_server_cannot_have_it,
        ),
        (Mutant::IgnoresForcedPermit, permits::l23_a_forced_permit_stays_forced_when_its_grant_arrives_later),
        (Mutant::AttachesOne, session::sharing::l30_no_session_sends_on_a_new_connection_before_all_are_attached),
        (Mutant::SharesRenewal, session::sharing::l31_an_answer_renews_or_ends_only_the_session_that_it_names),
        (
            Mutant::Stampedes,
            session::sharing::l32_a_client_that_loses_a_primary_with_many_clients_waits_before_it_dials_and_is_patient,
        ),
        (Mutant::GraceIgnoresForce, session::grace::c14_a_forced_release_during_the_suspension_loses_the_guard),
        (Mutant::GraceIgnoresEviction, session::grace::c14_the_end_of_the_session_loses_a_suspended_guard),
        (Mutant::GraceIgnoresExpiry, session::grace::c14_an_answer_whose_own_lease_is_over_confirms_nothing),
        (Mutant::CachedIsInUse, lock::l45_a_lock_is_in_use_only_under_a_valid_guard_that_conflicts),
    ];

    #[test]
    fn each_injected_bug_fails_its_scenario() {
        for (&(name, mutant), (of, scenario)) in MUTANTS.iter().zip(SCENARIOS) {
            assert_eq!(mutant, of);
            scenario();
            assert!(catch_unwind(|| with(mutant, scenario)).is_err(), "{name} was not noticed");
        }
    }
}
