//! Finds the seeds that `cargo test` uses: a few seeds that reach every rare branch, and one seed for each injected
//! bug.

use std::collections::BTreeSet;

use super::{Counters, InjectedBug, Options, Outcome, mutants, run};

/// A small subset of these seeds that reaches every rare branch and op, provided that the full set does. Only as many
/// seeds as necessary are tried.
pub fn branch_seeds(seeds: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut missing: BTreeSet<&str> = Counters::default().missed().into_iter().collect();
    let mut runs = Vec::new();
    let mut all = Counters::default();
    for seed in seeds {
        let counters = run(seed, &Options::default()).counters;
        runs.push((seed, counters.iter().map(|(name, _)| name).collect::<BTreeSet<_>>()));
        all.merge(&counters);
        if all.missed().is_empty() {
            break;
        }
    }
    let mut chosen = Vec::new();
    // Greedily pick the seed that reaches the most of what is still missing.
    while let Some(best) = runs.iter().max_by_key(|(_, names)| names.intersection(&missing).count()) {
        if best.1.is_disjoint(&missing) {
            break;
        }
        let (seed, names) = best.clone();
        missing.retain(|name| !names.contains(name));
        runs.retain(|(other, _)| *other != seed);
        chosen.push(seed);
    }
    chosen.sort_unstable();
    chosen
}

/// For each injected bug, its name and a seed that catches it. The seed in the `former` list is tried first. A bug is
/// omitted if the first `max_seeds` seeds miss it as well.
pub fn injected_bug_seeds(former: &str, max_seeds: u64) -> Vec<(&'static str, u64)> {
    mutants().iter().filter_map(|bug| Some((bug.name, bug.catch(former, max_seeds)?.seed))).collect()
}

impl InjectedBug {
    /// Finds a run in which the bug's checker catches it. The search starts with the bug's seed in the `former` list,
    /// and then tries the first `max_seeds` seeds.
    pub fn catch(&self, former: &str, max_seeds: u64) -> Option<Outcome> {
        let options = self.options();
        let listed = former.lines().filter_map(|line| line.strip_prefix(self.name)?.trim().parse().ok());
        listed.chain(1..=max_seeds).map(|seed| run(seed, &options)).find(|outcome| self.is_caught_in(outcome))
    }
}
