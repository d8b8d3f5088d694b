//! Bugs that are injected one at a time, to check that the invariants catch them.
//!
//! The bugs are in the crates whose rules they break. The reference machine has the same bug, so a
//! comparison with it shows nothing. The other invariants must catch the bug.

use super::medium_plan::Durability;
use super::plan::Workload;

#[cfg(not(feature = "mutants"))]
pub(crate) use absent::Mutation;
#[cfg(feature = "mutants")]
pub(crate) use present::Mutation;

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InjectedBug {
    /// Name on the command line.
    pub name: &'static str,
    /// Crate that contains the bug.
    pub of: &'static str,
    /// Workload that can show it, or `None` for any.
    pub workload: Option<Workload>,
    /// Durability mode that can show it, or `None` for the seed's choice.
    pub durability: Option<Durability>,
}

/// All bugs that this build can inject.
pub fn mutants() -> Vec<InjectedBug> {
    #[cfg(feature = "mutants")]
    return present::all();
    #[cfg(not(feature = "mutants"))]
    Vec::new()
}

#[cfg(feature = "mutants")]
mod present {
    use super::{Durability, InjectedBug, Workload};

    /// Bugs that this simulator does not show, with the file and the test that catches each.
    const ELSEWHERE: [(&str, &str, &str); 6] = [
        // Needs a primary that is asked for changes twice just before its view starts.
        (
            "changes-before-barrier",
            "rsm/src/core/replica/tests/membership.rs",
            "s12_the_number_of_voters_changes_only_after_a_view_that_has_started",
        ),
        // With this bug, the primary only waits until another member takes over.
        (
            "witness-log-alone",
            "rsm/src/core/replica/tests/witness.rs",
            "s13_a_new_primary_fetches_a_replicas_log_before_a_witnesss",
        ),
        // Needs a coincidence. The tests of `nvm-log` produce it directly, but the simulator needs hundreds
        // of seeds.
        ("log-believe-unflushed", "nvm-log/src/tests/mod.rs", "injected_bugs_are_caught"),
        // Needs many clients. The simulator shows it in a run with `--storm`.
        (
            "stampedes",
            "lock-client/src/shell/tests/session/sharing.rs",
            "l32_a_client_that_loses_a_primary_with_many_clients_waits_before_it_dials_and_is_patient",
        ),
        // Needs a restore.
        ("reserves-during-wait", "lock-server/src/core/tests/bugs.rs", "each_injected_bug_makes_its_scenario_fail"),
        // In the simulator, watchers publish values instead of the holders.
        (
            "caches-value",
            "lock-client/src/core/cache/tests/scenarios/turns.rs",
            "l27_a_grant_with_a_value_serves_no_user_after_its_last_one",
        ),
    ];

    /// A damaged store is used without repair.
    const ACCEPTS_DAMAGE: &str = "accepts-damage";

    /// The bug that is injected.
    #[derive(Clone, Copy, Debug, Default)]
    pub(crate) struct Mutation {
        replica: Option<rsm::mutant::Mutant>,
        server: Option<lock_server::mutant::Mutant>,
        client: Option<lock_client::mutant::Mutant>,
        log: Option<nvm_log::mutant::Mutant>,
        accepts_damage: bool,
    }

    /// Bugs that this simulator shows.
    pub(super) fn all() -> Vec<InjectedBug> {
        injected_bugs().filter(|bug| !ELSEWHERE.iter().any(|(name, ..)| *name == bug.name)).collect()
    }

    fn injected_bugs() -> impl Iterator<Item = InjectedBug> {
        let any = |name, of| InjectedBug { name, of, workload: None, durability: None };
        let locks = move |name, of| InjectedBug { workload: Some(Workload::Locks), ..any(name, of) };
        let durability = |name: &str| name.starts_with("ring-").then_some(Durability::Ring);
        let of_rsm = move |name| InjectedBug { durability: durability(name), ..any(name, "rsm") };
        let replica = rsm::mutant::MUTANTS.iter().map(|(name, _)| *name).chain([ACCEPTS_DAMAGE]).map(of_rsm);
        let log = nvm_log::mutant::MUTANTS.iter().map(move |(name, _)| any(name, "nvm-log"));
        let server = lock_server::mutant::MUTANTS.iter().map(move |(name, _)| locks(name, "lock-server"));
        let client = lock_client::mutant::MUTANTS.iter().map(move |(name, _)| locks(name, "lock-client"));
        replica.chain(log).chain(server).chain(client)
    }

    impl Mutation {
        /// The bug with this name, or none. Bugs of `nvm-log` are injected at once, because the stores are
        /// formatted next.
        pub(crate) fn named(name: Option<&str>) -> Mutation {
            let mut replica = rsm::mutant::MUTANTS.iter();
            let mut server = lock_server::mutant::MUTANTS.iter();
            let mut client = lock_client::mutant::MUTANTS.iter();
            let mut log = nvm_log::mutant::MUTANTS.iter();
            let log = log.find(|(listed, _)| Some(*listed) == name).map(|(_, mutant)| *mutant);
            nvm_log::mutant::switch_on(log);
            Mutation {
                log,
                replica: replica.find(|(listed, _)| Some(*listed) == name).map(|(_, mutant)| *mutant),
                server: server.find(|(listed, _)| Some(*listed) == name).map(|(_, mutant)| *mutant),
                client: client.find(|(listed, _)| Some(*listed) == name).map(|(_, mutant)| *mutant),
                accepts_damage: name == Some(ACCEPTS_DAMAGE),
            }
        }

        /// Puts the bug into the other cores of this thread. Without a bug, removes an earlier one.
        pub(crate) fn switch_on(self) {
            rsm::mutant::switch_on(self.replica);
            lock_server::mutant::switch_on(self.server);
            lock_client::mutant::switch_on(self.client);
            nvm_log::mutant::switch_on(self.log);
        }

        /// Whether a member that lost its store keeps its incarnation.
        pub(crate) fn is_amnesia(self) -> bool {
            self.replica == Some(rsm::mutant::Mutant::Amnesia)
        }

        pub(crate) fn accepts_damage(self) -> bool {
            self.accepts_damage
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn each_injected_bug_that_the_simulator_misses_has_a_test_in_its_crate() {
            for (name, file, test) in ELSEWHERE {
                assert!(
                    injected_bugs().any(|bug| bug.name == name && file.starts_with(bug.of)),
                    "{name} is not an injected bug"
                );
                let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
                let text = std::fs::read_to_string(&path).expect("the file of the test that is named");
                let is_there =
                    ["fn", "pub(crate) fn"].iter().any(|begin| text.contains(&format!("#[test]\n{begin} {test}()")));
                assert!(is_there, "{file} has no test {test}, for {name}");
            }
        }
    }
}

#[cfg(not(feature = "mutants"))]
mod absent {
    /// Empty in a build without injected bugs.
    #[derive(Clone, Copy, Debug, Default)]
    pub(crate) struct Mutation {}

    impl Mutation {
        pub(crate) fn named(_: Option<&str>) -> Mutation {
            Mutation {}
        }

        pub(crate) fn switch_on(self) {}

        pub(crate) fn is_amnesia(self) -> bool {
            false
        }

        pub(crate) fn accepts_damage(self) -> bool {
            false
        }
    }
}
