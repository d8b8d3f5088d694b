//! A run's lock sets, recovery groups and lock delays.

use lock_protocol::{GroupName, LockName, LockSet, Mode, RecoveryGroup, SessionOptions};

use crate::simulator::dice::Dice;

/// Maximum number of locks in a set.
const SET_MAX: u64 = 4;

/// Drawn once per run from its own random source, so that it does not change the rest of a seed's run. Probabilities
/// are per million.
#[derive(Clone, Debug)]
pub(crate) struct FeaturePlan {
    /// Chance that a user or a stranger wants a lock set.
    pub(crate) sets: u64,
    /// Each client's session options. They never change, so that a group always regains a live member.
    pub(crate) options: Vec<SessionOptions>,
    /// Duration of a recovery hook in µs, and the probability that it fails.
    pub(crate) hook_us: (u64, u64),
    pub(crate) hook_fails: u64,
    /// Probability that an operator or a stranger interferes with what dead sessions left behind.
    pub(crate) interferes: u64,
}

impl FeaturePlan {
    pub(crate) fn dice(seed: u64) -> Dice {
        Dice::new(seed.rotate_left(41))
    }

    pub(crate) fn draw(dice: &mut Dice, clients: usize, has_teams: bool) -> FeaturePlan {
        let sets = if dice.chance(400_000) { *dice.pick(&[100_000, 300_000, 800_000]) } else { 0 };
        let groups = if dice.chance(if has_teams { 700_000 } else { 400_000 }) { dice.between((1, 2)) } else { 0 };
        let delay_ms = if dice.chance(350_000) { (10, dice.log_uniform((20, 4_000))) } else { (0, 0) };
        let options: Vec<_> = (0..clients).map(|_| draw_options(dice, groups, delay_ms)).collect();
        let is_kept = options.iter().any(|options| *options != SessionOptions::default());
        FeaturePlan {
            sets,
            options,
            hook_us: (100, dice.log_uniform((1_000, 8_000_000))),
            hook_fails: *dice.pick(&[0, 0, 100_000, 500_000]),
            interferes: if is_kept { *dice.pick(&[0, 20_000, 200_000]) } else { 0 },
        }
    }
}

fn draw_options(dice: &mut Dice, groups: u64, delay_ms: (u64, u64)) -> SessionOptions {
    let is_delayed = delay_ms.1 > 0 && dice.chance(700_000);
    let lock_delay_ms = if is_delayed { dice.log_uniform(delay_ms) } else { 0 };
    let recovery = (groups > 0 && dice.chance(800_000)).then(|| RecoveryGroup {
        name: GroupName::new(format!("volume-{}", dice.below(groups))).expect("a short text"),
        required: dice.chance(800_000),
    });
    SessionOptions { lock_delay_ms, recovery }
}

/// A random lock set.
pub(super) fn draw_set(dice: &mut Dice, names: &[LockName]) -> LockSet {
    let count = dice.between((1, SET_MAX));
    let mode = |dice: &mut Dice| if dice.chance(400_000) { Mode::Shared } else { Mode::Exclusive };
    LockSet::new((0..count).map(|_| (dice.pick(names).clone(), mode(dice)))).expect("one lock at least, and few")
}
