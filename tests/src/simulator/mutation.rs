//! Bugs that are injected one at a time, to prove that each of the simulator's checkers can fail.
//!
//! A checker is a file that reports violations. [`BUGS`] lists at least one bug for each file in `invariants/`, and for
//! the other main checkers. The bugs wrap the real code: see `broken_table.rs`, `workload/locks/broken_client.rs`,
//! [`crate::broken_output`], and `broken_rules.rs` in `rsm`.

use super::broken_table::TableBug;
use super::workload::locks::ClientBug;
use super::{Durability, Options, Outcome, Scenario, Workload};
use crate::broken_output::OutputBug;

/// Number of clients in a reconnect storm.
const STORM_CLIENTS: usize = 50;

/// All bugs, each with the checker that must catch it.
const BUGS: &[InjectedBug] = &[
    // Replication
    replica("executes-alone").caught_by("invariants/commit.rs"),
    replica("acks-before-durable").caught_by("invariants/speech.rs"),
    replica("witness-drops-early").caught_by("invariants/witnesses.rs"),
    replica("ring-unguarded").caught_by("invariants/guards.rs").needs(Run::Ring),
    replica("ignores-pauses").caught_by("short_pauses.rs").needs(Run::ShortPauses),
    output("floods", OutputBug::Floods).caught_by("invariants/bounds.rs"),
    output("adds-two-members", OutputBug::AddsTwoMembers).caught_by("invariants/members.rs"),
    output("forgets-promise", OutputBug::ForgetsPromise).caught_by("invariants/promises.rs"),
    output("claims-to-serve", OutputBug::ClaimsToServe).caught_by("invariants/serving.rs"),
    output("announces-other-view", OutputBug::AnnouncesOtherView).caught_by("invariants/views.rs"),
    output("votes-before-durable", OutputBug::VotesBeforeDurable).caught_by("invariants/votes.rs"),
    output("alters-entries", OutputBug::AltersEntries).caught_by("ledger.rs"),
    output("answers-twice", OutputBug::AnswersTwice).caught_by("shell.rs").needs(Run::Register),
    output("never-joins", OutputBug::NeverJoins).caught_by("phases.rs"),
    bug("register-loses-ops", Bug::LosesOps).caught_by("invariants/answers.rs").needs(Run::Register),
    bug("kv-loses-ops", Bug::LosesOps).caught_by("workload/kv.rs").needs(Run::Kv),
    bug("restores-nothing", Bug::RestoresNothing).caught_by("invariants/history.rs").needs(Run::Register),
    bug("accepts-damage", Bug::AcceptsDamage).caught_by("widespread.rs"),
    // The lock table
    table("evicts-at-once", TableBug::EvictsAtOnce).caught_by("invariants/lock_evictions.rs"),
    table("forces-at-once", TableBug::ForcesAtOnce).caught_by("invariants/lock_grants.rs"),
    table("renews-nothing", TableBug::RenewsNothing).caught_by("invariants/lock_leases.rs"),
    table("overtakes-waiters", TableBug::OvertakesWaiters).caught_by("invariants/lock_order.rs"),
    table("permit-ignores-weights", TableBug::PermitIgnoresWeights).caught_by("invariants/lock_permits.rs"),
    table("hides-waiters", TableBug::HidesWaiters).caught_by("invariants/lock_queries.rs"),
    table("ignores-quota", TableBug::IgnoresQuota).caught_by("invariants/lock_quotas.rs"),
    table("any-recoverer", TableBug::AnyRecoverer).caught_by("invariants/lock_recovery.rs"),
    table("cancel-forgotten", TableBug::CancelForgotten).caught_by("invariants/lock_requests.rs"),
    table("term-ends-early", TableBug::TermEndsEarly).caught_by("invariants/lock_reservations.rs"),
    table("ignores-delay", TableBug::IgnoresDelay).caught_by("invariants/lock_retained.rs"),
    table("failure-marks", TableBug::FailureMarks).caught_by("invariants/lock_runs.rs"),
    table("sweeps-nothing", TableBug::SweepsNothing).caught_by("invariants/lock_sessions.rs"),
    table("splits-set", TableBug::SplitsSet).caught_by("invariants/lock_sets.rs"),
    table("elapsed-twice", TableBug::ElapsedTwice).caught_by("invariants/lock_time.rs"),
    table("ignores-raise", TableBug::IgnoresRaise).caught_by("invariants/lock_tokens.rs"),
    table("transfer-frees", TableBug::TransferFrees).caught_by("invariants/lock_transfers.rs"),
    table("ignores-nonce", TableBug::IgnoresNonce).caught_by("invariants/lock_truth.rs"),
    table("hides-releases", TableBug::HidesReleases).caught_by("invariants/lock_watches.rs"),
    // Clients, and the resource that their locks protect
    client("releases-unflushed", ClientBug::ReleasesUnflushed).caught_by("invariants/lock_clients.rs"),
    client("grace-ignores-force", ClientBug::GraceIgnoresForce).caught_by("invariants/lock_guards.rs"),
    client("tokens-fall", ClientBug::TokensFall).caught_by("invariants/lock_history.rs"),
    client("uses-queued", ClientBug::UsesQueued).caught_by("invariants/lock_holders.rs"),
    client("overstates-validity", ClientBug::OverstatesValidity).caught_by("invariants/lock_promises.rs"),
    client("cached-is-in-use", ClientBug::CachedIsInUse).caught_by("invariants/lock_questions.rs"),
    client("ignores-revokes", ClientBug::IgnoresRevokes).caught_by("workload/locks/rest.rs"),
    client("stampedes", ClientBug::Stampedes).caught_by("workload/locks/attaching.rs").needs(Run::Storm),
    bug("unfenced-resource", Bug::UnfencedResource).caught_by("invariants/lock_fencing.rs").needs(Run::Locks),
    // The remaining `rsm` bugs may be caught by any checker. `witness-log-alone` is left out, because it only makes a
    // primary wait until another member takes over.
    replica("no-barrier"),
    replica("syncing-counts"),
    replica("learner-counts"),
    replica("acks-unverified"),
    replica("longest-log"),
    replica("own-log-only"),
    bug("amnesia", Bug::Amnesia),
];

/// An injected bug, and how the simulator catches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InjectedBug {
    /// Name on the command line.
    pub name: &'static str,
    /// The file in this directory that must report the violation, or `None` for any.
    pub checker: Option<&'static str>,
    bug: Bug,
    run: Run,
}

/// What a bug does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The bug with the same name in `rsm::mutant`.
    Replica,
    Output(OutputBug),
    Table(TableBug),
    Client(ClientBug),
    /// S10: a member that has lost its store keeps its incarnation.
    Amnesia,
    /// A damaged store is used without repair.
    AcceptsDamage,
    /// The register or the key-value store answers some ops, and then forgets them.
    LosesOps,
    /// S9: a member ignores the state in a snapshot.
    RestoresNothing,
    /// The resource that a lock protects ignores fencing tokens.
    UnfencedResource,
}

/// The kind of run that can expose a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Run {
    Any,
    Register,
    Kv,
    Locks,
    Ring,
    ShortPauses,
    Storm,
}

const fn bug(name: &'static str, bug: Bug) -> InjectedBug {
    InjectedBug { name, checker: None, bug, run: Run::Any }
}

const fn replica(name: &'static str) -> InjectedBug {
    bug(name, Bug::Replica)
}

const fn output(name: &'static str, output: OutputBug) -> InjectedBug {
    bug(name, Bug::Output(output))
}

const fn table(name: &'static str, table: TableBug) -> InjectedBug {
    bug(name, Bug::Table(table)).needs(Run::Locks)
}

const fn client(name: &'static str, client: ClientBug) -> InjectedBug {
    bug(name, Bug::Client(client)).needs(Run::Locks)
}

/// All bugs that this build can inject.
pub fn mutants() -> Vec<InjectedBug> {
    BUGS.iter().copied().filter(|injected| cfg!(feature = "mutants") || injected.bug != Bug::Replica).collect()
}

impl InjectedBug {
    const fn caught_by(self, checker: &'static str) -> Self {
        InjectedBug { checker: Some(checker), ..self }
    }

    const fn needs(self, run: Run) -> Self {
        InjectedBug { run, ..self }
    }

    /// The bug with this name, if this build can inject it.
    pub fn named(name: &str) -> Option<Self> {
        mutants().into_iter().find(|bug| bug.name == name)
    }

    /// The options for a run that injects this bug and can expose it.
    pub fn options(&self) -> Options {
        let options = Options { mutant: Some(self.name.to_owned()), ..Options::default() };
        match self.run {
            Run::Any => options,
            Run::Register => Options { workload: Some(Workload::Register), ..options },
            Run::Kv => Options { workload: Some(Workload::Kv), ..options },
            Run::Locks => Options { workload: Some(Workload::Locks), ..options },
            Run::Ring => Options { durability: Some(Durability::Ring), ..options },
            Run::ShortPauses => Options { scenario: Some(Scenario::ShortPauses), ..options },
            Run::Storm => Options { hung_primary: Some(STORM_CLIENTS), storm: true, ..options },
        }
    }

    /// Whether this run was ended by the bug's own checker. A run in which another checker fires first proves nothing
    /// about it.
    pub fn is_caught_in(&self, outcome: &Outcome) -> bool {
        let Some(violation) = &outcome.failure else { return false };
        self.checker.is_none_or(|checker| violation.checker.ends_with(&format!("simulator/{checker}")))
    }
}

/// A run's injected bug, if it has one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mutation(Option<InjectedBug>);

impl Mutation {
    pub(crate) fn named(name: Option<&str>) -> Mutation {
        Mutation(name.and_then(InjectedBug::named))
    }

    pub(crate) fn bug(self) -> Option<Bug> {
        self.0.map(|injected| injected.bug)
    }

    pub(crate) fn is(self, bug: Bug) -> bool {
        self.bug() == Some(bug)
    }

    /// Injects the bug into this thread's replicas if it is an `rsm` bug, and otherwise clears any earlier one.
    #[cfg(feature = "mutants")]
    pub(crate) fn switch_on(self) {
        let name = self.0.map(|injected| injected.name);
        let listed = rsm::mutant::MUTANTS.iter().find(|(listed, _)| Some(*listed) == name);
        rsm::mutant::switch_on(listed.map(|(_, mutant)| *mutant));
    }

    #[cfg(not(feature = "mutants"))]
    pub(crate) fn switch_on(self) {}
}
