//! Bugs that tests inject one at a time, to check that the tests notice them.
//!
//! The cores ask `is`, which is the constant `false` in a normal build. With the feature
//! `mutants` it looks at what `switch_on` set for the current *thread*. A simulator runs all
//! members on one thread, so they all have the bug; tests on other threads are not affected.

bug_switch::known_bugs! {
    /// An injected bug, in most cases a rule that is left out. The L numbers are those of the rules in
    /// `lock-protocol`.
    pub enum Mutant {
        /// L1: a tick takes its keep-alives after a pause that its elapsed time does not contain. The
        /// cap is also switched off, because it hides most of the effect.
        ClockFirst = "clock-first",
        /// L1: a tick counts its elapsed time twice.
        ElapsedTwice = "elapsed-twice",
        /// L4: a member that is primary again counts the time since its earlier term. The cap is also
        /// switched off, because it hides the effect.
        FormerTerm = "former-term",
        /// L4: a tick adds all of its elapsed time, without a cap.
        NoCap = "no-cap",
        /// L1: a tick answers keep-alives that arrived after it was closed.
        AnswersLater = "answers-later",
        /// L7: a keep-alive brings a dead session back.
        Revives = "revives",
        /// A lease ends after three quarters of its time.
        ExpiresEarly = "expires-early",
        /// L7: a waiter whose session is dead is granted the lock.
        GrantsDead = "grants-dead",
        /// L3: each open makes a new session, even with a known nonce.
        IgnoresNonce = "ignores-nonce",
        /// L20: a repeated request is executed again.
        ExecutesTwice = "executes-twice",
        /// L20: a request below the floor is executed.
        IgnoresFloor = "ignores-floor",
        /// L20: snapshots do not contain the outcomes of past requests.
        SnapshotForgets = "snapshot-forgets",
        /// A snapshot in parts shows changes that were made while it was taken.
        SnapshotTears = "snapshot-tears",
        /// L11: a repeated acquire always gets its first answer, "queued".
        StaleQueued = "stale-queued",
        /// L12: an acquire is executed although its cancel has arrived before it.
        CancelForgotten = "cancel-forgotten",
        /// L12: the cancel of an acquire that was granted does not release the lock.
        CancelKeeps = "cancel-keeps",
        /// The last waiter in the queue is granted first.
        LastComeFirst = "last-come-first",
        /// Shared waiters do not wait for an exclusive one before them.
        SharedOvertakes = "shared-overtakes",
        /// The fencing tokens of a lock start again after it was free.
        TokenRestarts = "token-restarts",
        /// L15: a shared holder becomes exclusive although others hold the lock.
        UpgradesBesideOthers = "upgrades-beside-others",
        /// L19: a lock set does not wait for the waiters before it in its queues.
        SetsOvertake = "sets-overtake",
        /// A release ends the session's current grant, whatever fencing token it names.
        ReleaseUnchecked = "release-unchecked",
        /// L23: a lock that is taken by force is free at once.
        ForcesAtOnce = "forces-at-once",
        /// L23: the holder is not told that its lock was taken by force.
        ForcesSilently = "forces-silently",
        /// The lock delay of a dead session is ignored.
        IgnoresDelay = "ignores-delay",
        /// L25: the locks of a dead session are free before its recovery.
        FreesUnrecovered = "frees-unrecovered",
        /// L25: any session can report a recovery as done.
        AnyRecoverer = "any-recoverer",
        /// L16: a new primary derives no revokes, and keep-alives carry none.
        LostRevoke = "lost-revoke",
        /// L16: revokes are not repeated, and keep-alives carry none.
        RevokesOnce = "revokes-once",
        /// A revoke names the newest grant of its lock instead of the holder's own.
        RevokesNewest = "revokes-newest",
        /// L26: a watcher goes on although the log has dropped changes that it has not seen.
        WatchSkipsLost = "watch-skips-lost",
        /// L26: a watcher gets the last change of an answer again with the next one.
        WatchRepeats = "watch-repeats",
        /// L26: a watcher is told of a grant as soon as the session waits for it.
        WatchTellsEarly = "watch-tells-early",
        /// L27: a value stays when its grant ends.
        KeepsValue = "keeps-value",
        /// L33: a new request for a permit does not wait for earlier waiters.
        PermitOvertakes = "permit-overtakes",
        /// L33: each holder of a permit counts as one unit, whatever its weight.
        PermitIgnoresWeights = "permit-ignores-weights",
        /// L23: a permit that is taken by force is free at once.
        ForcesPermitAtOnce = "forces-permit-at-once",
        /// L35: a mark keeps out only its own period, so a host with a slow clock replaces it.
        MarkGoesBack = "mark-goes-back",
        /// L35: after a change of the schedule, a period runs although the last run began within it.
        ChangeRepeatsRun = "change-repeats-run",
        /// L37: each session of an owner gets the whole quota of lock entries.
        QuotaPerSession = "quota-per-session",
        /// L37: a lock set counts as one lock for the quota.
        QuotaIgnoresSets = "quota-ignores-sets",
        /// L37: a session that has ended still counts for the quota of its owner.
        QuotaLeaks = "quota-leaks",
        /// L38: an evicted session loses its locks at once.
        EvictsAtOnce = "evicts-at-once",
        /// L38: a keep-alive renews an evicted session.
        RenewsEvicted = "renews-evicted",
        /// L38: an evicted session stays in its queues.
        EvictedWaits = "evicted-waits",
        /// L38: an evicted session is chosen for a recovery.
        ChoosesEvicted = "chooses-evicted",
        /// The withdrawal of an acquire does not report that it was granted.
        WithdrawalHidesGrant = "withdrawal-hides-grant",
        /// L39: a run can report its outcome after it has lost its lock.
        EndsLostRun = "ends-lost-run",
        /// L39: a failed run marks a period that only a success may mark.
        FailureMarks = "failure-marks",
        /// A raise by a slow clock lowers the tokens.
        RaiseLowers = "raise-lowers",
        /// A raise follows a clock beyond 2^52 µs.
        RaiseUnbounded = "raise-unbounded",
        /// L40: a transfer frees the lock like a release.
        TransferFrees = "transfer-frees",
        /// L40: an old ticket claims a lock that was parked again.
        ClaimIgnoresSecret = "claim-ignores-secret",
        /// L40: a used ticket takes the lock from its present holder.
        ClaimsTwice = "claims-twice",
        /// L41: a reservation ends after half of its term.
        TermEndsEarly = "term-ends-early",
        /// L41: the release of a reservation that has ended frees a later one.
        FreesLaterTake = "frees-later-take",
        /// L42: an operator does not wait for a promise.
        BreaksPromise = "ends-before-promise",
        /// L43: a borrowed lock does not return to its reservation.
        LosesReturn = "loses-return",
        /// L44: a take succeeds during the wait after a restore.
        ReservesDuringWait = "reserves-during-wait",
    }
}

/// Whether an injected bug is switched on. Assertions then leave it to the tests to find the bug.
pub(crate) fn is_any() -> bool {
    MUTANTS.iter().any(|(_, mutant)| is(*mutant))
}
