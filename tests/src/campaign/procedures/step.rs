//! The steps of a sequence, and their text form.
//!
//! A step that does not apply to the cluster's current state is skipped, which counts as a failure in a fixed sequence.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;

use crate::simulator::dice::Dice;

/// Sequences in which two correct procedures can interfere with each other, and sequences that contain a mistake.
pub(super) const FIXED_SEQUENCES: [(&str, &str); 9] = [
    // Restoring on a host that lists three of five members must not create two clusters.
    ("restore-after-growth", "setup:3,grow-only,grow-only,restore-cut-off"),
    // A restore must not take a member's former address from an earlier cluster's backup file.
    ("restore-beside-old-backup", "setup:3,back-up,restore,shrink:2,grow-only,restore"),
    // In the next two, members must reject the outdated logs at their old paths.
    ("return-to-memory-dir", "with-ring,setup:3,move-and-return:1"),
    ("return-to-data-dir", "with-ring,setup:3,move-and-return"),
    // After growing from one server, the single address must no longer depend on that server.
    ("growth-behind-one-address", "setup:1,grow,grow"),
    // Old members that have seen the restored cluster must stay stopped while it restarts.
    ("return-of-removed-members", "setup:1,grow-only,grow-only,restore-and-return:2"),
    // A retired host must neither take its successor's slot nor prevent a restart after a drill.
    ("reuse-of-retired-hosts", "setup:3,return-empty:2,drill-on-retired:1"),
    // A restore alongside an active cluster must fail. Behind a partition, it must let healthy members restart.
    ("restore-for-one-disk", "setup:3,back-up,restore-beside:2,restore-beside-unseen:2"),
    // A correct restore from a file must not print a warning.
    ("restore-on-new-hosts", "setup:3,back-up,restore-elsewhere"),
];
/// Upper bound for a step's number. It is divisible by every cluster size.
pub(super) const STEP_NUMBER_LIMIT: u64 = 60;

/// What a step does. The choices for the setup come first, then the procedures, then the faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Action {
    WithRing,
    WithEpochSs,
    WithWitness,
    WithPreferredPrimary,
    WithEarlierVersion,
    /// Its number is that of the members.
    Setup,
    Grow,
    /// Adds a member, and forgets to update `cluster` on the other hosts.
    GrowOnly,
    Shrink,
    ReplaceHost,
    ReplaceDisk,
    Restart,
    MoveDirectory,
    /// Moves a directory on each host, and returns to the old paths on all hosts at once.
    MoveAndReturn,
    ChangeSetting,
    RevertSetting,
    ChangeMode,
    Renew,
    Upgrade,
    GoBack,
    FinishUpgrade,
    BackUp,
    Restore,
    /// Restores from the last backup file, after the loss of all disks.
    RestoreFile,
    /// Restores on a minority of the hosts, while the others are cut off and still serve.
    RestoreCutOff,
    /// Restores from the last backup file on new hosts.
    RestoreElsewhere,
    /// A mistake: restores from the last backup file for one lost disk, while the cluster serves.
    RestoreBeside,
    /// The same mistake, while that host is cut off.
    RestoreBesideUnseen,
    /// A mistake: restores while the other hosts have no power. They return during the wait.
    RestoreTooEarly,
    /// A mistake: restores on two hosts.
    RestoreTwice,
    /// A mistake: the old members return with their data after their removal, and the new cluster restarts.
    RestoreAndReturn,
    /// A mistake: a replaced host boots with an empty disk, and `cluster` still lists it.
    ReturnEmpty,
    /// A mistake: a restore drill runs on a replaced host, and `cluster` still lists it.
    DrillOnRetired,
    Kill,
    KillAll,
    Partition,
}

impl Action {
    pub(super) fn is_procedure(self) -> bool {
        Action::Setup < self && self < Action::Kill
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// An action with a number that chooses its member or variant, such as `shrink:2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) number: usize,
}

impl Step {
    /// The steps up to the setup.
    pub(super) fn draw_setup(dice: &mut Dice) -> Vec<Step> {
        let size = *dice.pick(&[1, 3, 3, 3, 5]);
        let odds = [
            (Action::WithRing, 3),
            (Action::WithEpochSs, 8),
            (Action::WithWitness, 4),
            (Action::WithPreferredPrimary, 4),
            (Action::WithEarlierVersion, 2),
        ];
        let choices = odds.into_iter().filter(|(_, one_in)| dice.below(*one_in) == 0);
        let choices = choices.map(|(action, _)| Step { action, number: 0 });
        choices.chain([Step { action: Action::Setup, number: size }]).collect()
    }

    /// A procedure or a fault. Those that are rarely possible are drawn more often.
    pub(super) fn draw(dice: &mut Dice) -> Step {
        use Action::{GoBack, Kill, Partition, RestoreFile, RevertSetting, Setup, Shrink, Upgrade};
        let all = Action::value_variants().iter().copied().filter(|action| *action > Setup);
        let again = [Upgrade, Upgrade, Upgrade, GoBack, GoBack, RestoreFile, RevertSetting, Shrink, Kill, Partition];
        Step {
            action: *dice.pick(&all.chain(again).collect::<Vec<_>>()),
            number: dice.below(STEP_NUMBER_LIMIT) as usize,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.number == 0 { write!(f, "{}", self.action) } else { write!(f, "{}:{}", self.action, self.number) }
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Step, String> {
        let (action, number) = text.split_once(':').unwrap_or((text, "0"));
        let number: u8 = number.parse().map_err(|_| format!("'{number}' is no number from 0 to 255"))?;
        Ok(Step { action: Action::from_str(action, false)?, number: number.into() })
    }
}

/// Joins the items with commas.
pub(super) fn join_with_commas(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
