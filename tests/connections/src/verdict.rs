//! The criteria that a client must meet.

use std::time::Duration;

use lock_protocol::lease_margin;

use crate::network::Record;
use crate::run::{Kind, run};
use crate::scenario::Scenario;

/// How long before the lease expires `lockctl run` sends SIGKILL.
const KILL_MARGIN: Duration = Duration::from_millis(250);
/// If a new client connects within this time alongside naive holders, it must connect within twice this time alongside
/// real ones.
const NEW_CLIENT_CONNECT_TIME: Duration = Duration::from_secs(3);
/// A seed fails only if naive clients do better in all of this many runs.
const NAIVE_RUNS: u64 = 100;
/// Total number of dials that a client may make to find one particular member behind a load balancer.
const BLIND_DIALS: u32 = 16;

/// Age of the lease at which `lockctl run` sends SIGTERM, with its default grace period.
fn deadline(lease: Duration) -> Duration {
    lease - lease_margin(lease) - lease / 5 - KILL_MARGIN
}

/// Whether naive holders survive the scenario. If they do not, it proves nothing.
pub(crate) fn is_survivable(scenario: &Scenario) -> bool {
    keep_their_locks(scenario, &run(scenario, Kind::Naive, false))
}

/// The holders must have a tenth of the lease to spare, because any client that pauses between attempts can miss a
/// cluster that comes back just before the deadline.
fn keep_their_locks(scenario: &Scenario, naive: &[Record]) -> bool {
    let longest = deadline(scenario.lease) - scenario.lease / 10;
    naive[..scenario.holders].iter().all(|holder| holder.opened_at.is_some() && holder.longest_age <= longest)
}

/// Returns an error if the real clients fared worse than naive ones do under every draw of luck. Several draws are
/// needed because, when faults are seconds apart, chance decides whether a client reconnects to the member that fails
/// next.
pub(crate) fn judge(scenario: &Scenario, real: &[Record]) -> Result<(), String> {
    let against = |draw: u64| {
        let redrawn = Scenario { jitter_seed: scenario.jitter_seed.wrapping_add(draw), ..scenario.clone() };
        compare(scenario, &run(&redrawn, Kind::Naive, false), real)
    };
    let verdict = against(0);
    if verdict.is_err() && (1..NAIVE_RUNS).all(|draw| against(draw).is_err()) { verdict } else { Ok(()) }
}

fn compare(scenario: &Scenario, naive: &[Record], real: &[Record]) -> Result<(), String> {
    let holders = 0..scenario.holders;
    if !keep_their_locks(scenario, naive) {
        return Ok(());
    }
    for holder in holders.clone() {
        let own = real[holder].longest_age;
        let other = naive[holder].longest_age;
        if real[holder].opened_at.is_none() {
            return Err(format!("holder {holder} has not got in"));
        }
        if own > deadline(scenario.lease) {
            let began = real[holder].oldest_lease_began;
            return Err(format!(
                "holder {holder} had no renewal for {own:.2?} from {began:.2?}, a naive one for {other:.2?}"
            ));
        }
    }

    for (client, &start) in (scenario.holders..).zip(&scenario.newcomers) {
        let enters_within = |records: &[Record], time| records[client].opened_at.is_some_and(|it| it <= start + time);
        if enters_within(naive, NEW_CLIENT_CONNECT_TIME) && !enters_within(real, 2 * NEW_CLIENT_CONNECT_TIME) {
            return Err(format!("a new client has not got in at {start:.2?}"));
        }
    }

    check_dials(scenario, &naive[holders.clone()], &real[holders])
}

/// Each step of the scenario may cost a holder one extra dial per member, or one round of dials for its spare
/// connections.
fn check_dials(scenario: &Scenario, naive: &[Record], real: &[Record]) -> Result<(), String> {
    let sum = |records: &[Record], count: fn(&Record) -> u32| records.iter().map(count).sum::<u32>();
    let rounds = (scenario.holders * scenario.members as usize * (1 + scenario.steps.len())) as u32;

    let own = sum(real, |it| it.dials);
    let other = sum(naive, |it| it.dials);
    if own > 3 * other + rounds {
        return Err(format!("the holders dialled {own} times, and naive ones {other}"));
    }
    let may_keep_spares = scenario.allows_spares || !scenario.route.has_proxy();
    let dials_per_spare = if may_keep_spares { BLIND_DIALS } else { 0 };
    let spare_dials = sum(real, |it| it.spare_dials);
    if spare_dials > dials_per_spare * rounds {
        return Err(format!("the holders dialled {spare_dials} times for spare connections"));
    }
    Ok(())
}
