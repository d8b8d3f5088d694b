//! The campaign's faults, and the shapes of its network partitions.

use clap::ValueEnum;
use rsm::Durability;

use super::network::{Link, LinkFaults};
use crate::simulator::dice::{Dice, MILLION};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    /// A member is killed (SIGKILL) and starts again later.
    Kill,
    /// The primary is killed.
    KillPrimary,
    /// All members are killed at once.
    KillAll,
    /// A member is killed and its host loses its memory.
    KillHost,
    /// A member is stopped (SIGSTOP) for longer than the clients' lease, and then continues.
    Stop,
    /// The primary is stopped.
    StopPrimary,
    /// All members are stopped for longer than the clients' lease.
    StopAll,
    /// One member at a time is stopped for less than a second, again and again. Most often it is the primary.
    ShortPauses,
    /// All members are stopped together for less than a second, again and again.
    ShortPausesAll,
    /// No majority runs for longer than the clients' lease. The others are killed, or stopped if that lost their logs.
    NoMajority,
    /// A client is stopped.
    StopClient,
    /// A client is killed and replaced.
    KillClient,
    /// A client is cut off for longer than its lease.
    CutClient,
    /// A client can only send or only receive, for longer than its lease.
    OneWayClient,
    /// A member is cut off.
    Isolate,
    /// The primary is cut off.
    IsolatePrimary,
    /// Members and clients are split into two groups.
    Split,
    /// A member can only send or only receive.
    OneWay,
    /// Each member reaches only its neighbours in a chain.
    Chain,
    /// Some links are cut and restored several times a second, each in one direction.
    Flap,
    /// Links are slow and narrow.
    Slow,
    /// The round trip to one member or to all takes up to 1 s, also for the driver.
    FarLinks,
    /// Packets are lost on all links.
    Loss,
    /// Packets are duplicated on all links.
    Duplicate,
    /// Packets are reordered on all links.
    Reorder,
    /// A member's disk is full.
    FullDisk,
    /// Each flush of one member or of all takes up to 2 s.
    SlowDisk,
    /// A member's time of day steps forward or back.
    ClockStep,
    /// A client's time of day steps forward or back.
    ClientClockStep,
    /// The stderr of one member or of all is a full pipe.
    BlockedOutput,
    /// The members are stopped with SIGTERM and started again, one after the other.
    RollingRestart,
    /// A member is killed and returns with an empty directory.
    LostStore,
    /// A spare is added to the member list. Its process starts before or after that.
    AddMember,
    /// A running or stopped member is removed. When it has ended, its store is emptied, and it
    /// becomes a spare.
    RemoveMember,
    /// A member is declared lost and returns with an empty directory.
    ReplaceMember,
    /// All hosts go off, and the operator restores on one. The others return with their data, beyond a partition.
    Restore,
    /// Like that, but the operator removes the other members. They return later, without a partition.
    RestoreAlone,
    /// The operator restores on two hosts, with a partition between them.
    RestoreTwice,
}

impl Fault {
    /// Whether this is a network fault.
    pub(crate) fn is_network_fault(self) -> bool {
        use Fault::*;
        matches!(
            self,
            CutClient
                | OneWayClient
                | Isolate
                | IsolatePrimary
                | Split
                | OneWay
                | Chain
                | Flap
                | Slow
                | FarLinks
                | Loss
                | Duplicate
                | Reorder
        )
    }

    /// Whether there is no active primary during this fault, but all sessions can survive it.
    pub(crate) fn is_outage(self) -> bool {
        matches!(self, Fault::StopAll | Fault::NoMajority)
    }

    /// Whether members suffer repeated short pauses.
    pub(crate) fn is_short_pauses(self) -> bool {
        matches!(self, Fault::ShortPauses | Fault::ShortPausesAll)
    }

    /// Whether the operator replaces the cluster with a restored one.
    pub(crate) fn is_restore(self) -> bool {
        matches!(self, Fault::Restore | Fault::RestoreAlone | Fault::RestoreTwice)
    }

    /// Whether the cluster must stay available while this fault is active.
    pub(crate) fn is_lasting(self) -> bool {
        use Fault::*;
        matches!(self, SlowDisk | FarLinks | ClockStep | ClientClockStep | BlockedOutput)
    }

    /// Whether the two faults can be active together.
    pub(crate) fn is_compatible_with(self, other: Fault) -> bool {
        let excludes = |one: Fault, other: Fault| match one {
            _ if one.is_restore() => true,
            // A second fault could cause view changes and expired leases, which these pauses must not.
            _ if one.is_short_pauses() => true,
            // A slow handover can time out, in which case the member stops while it is still the primary.
            Fault::RollingRestart => matches!(other, Fault::SlowDisk | Fault::FarLinks) || other.is_outage(),
            // Changing the member list needs a majority, and so does rejoining after losing a log.
            _ if one.is_outage() => other.is_outage() || other.affects_stores() || other == Fault::KillHost,
            // A removed member must be able to log, because its last log line shows that its exit was legitimate.
            Fault::BlockedOutput if other.changes_member_list() => true,
            _ if one.is_network_fault() => other.is_network_fault(),
            _ if one.affects_stores() => other.affects_stores(),
            _ => one.is_lasting() && one == other,
        };
        !excludes(self, other) && !excludes(other, self)
    }

    /// Whether the fault concerns the member list or a member's store. Only one such fault is
    /// active at a time.
    pub(crate) fn affects_stores(self) -> bool {
        use Fault::*;
        matches!(self, LostStore | AddMember | RemoveMember | ReplaceMember)
    }

    /// Whether the fault changes the member list.
    pub(crate) fn changes_member_list(self) -> bool {
        self.affects_stores() && self != Fault::LostStore
    }

    /// Whether the fault destroys a member's log in this mode.
    pub(crate) fn destroys_log(self, mode: Durability) -> bool {
        use Fault::*;
        match mode {
            Durability::Nvm | Durability::FullSs => matches!(self, LostStore | ReplaceMember),
            Durability::Ring => matches!(self, LostStore | ReplaceMember | KillHost),
            // A member loses its log whenever its process exits, which a full disk or a removal also causes.
            Durability::EpochSs => {
                matches!(self, LostStore | ReplaceMember | RemoveMember | Kill | KillPrimary | FullDisk)
            }
        }
    }

    /// Whether the fault makes sense with this number of members in this mode.
    pub(crate) fn applies_to(self, members: usize, mode: Durability) -> bool {
        match self {
            _ if self.is_restore() => members >= 3 && !mode.is_volatile(),
            Fault::KillAll => mode != Durability::EpochSs,
            Fault::KillHost => mode == Durability::Ring && members >= 3,
            Fault::Chain | Fault::LostStore | Fault::ReplaceMember => members >= 3,
            Fault::RollingRestart | Fault::Split | Fault::RemoveMember => members > 1,
            _ => true,
        }
    }
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("?", |value| value.get_name()))
    }
}

/// The nodes of a round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nodes<'a> {
    pub(crate) members: &'a [u8],
    pub(crate) clients: &'a [u8],
}

impl Nodes<'_> {
    fn links(&self) -> impl Iterator<Item = (u8, u8)> {
        let all: Vec<u8> = self.members.iter().chain(self.clients).copied().collect();
        let froms = all.clone();
        froms
            .into_iter()
            .flat_map(move |from| all.clone().into_iter().map(move |to| (from, to)))
            .filter(|(a, b)| a != b)
    }

    pub(super) fn with(&self, link: Link, is_hit: impl Fn(u8, u8) -> bool) -> LinkFaults {
        self.links().filter(|(from, to)| is_hit(*from, *to)).map(|ends| (ends, link)).collect()
    }
}

/// Links that a network fault affects. `victim` is the affected node, if there is one.
pub(crate) fn link_faults(fault: Fault, nodes: Nodes<'_>, victim: u8, dice: &mut Dice) -> LinkFaults {
    let cut = Link { cut: true, ..Link::default() };
    match fault {
        Fault::Split => {
            let mut here: Vec<u8> = nodes.clients.iter().copied().filter(|_| dice.chance(MILLION / 2)).collect();
            // At least one member on each side.
            let first = dice.index(nodes.members.len());
            let count = 1 + dice.index(nodes.members.len() - 1);
            here.extend(nodes.members.iter().cycle().skip(first).take(count));
            nodes.with(cut, |from, to| here.contains(&from) != here.contains(&to))
        }
        Fault::OneWay => {
            let mute = dice.chance(MILLION / 2);
            let clients_too = dice.chance(MILLION / 2);
            let counts = |node: u8| clients_too || nodes.members.contains(&node);
            nodes.with(cut, |from, to| counts(from) && counts(to) && victim == if mute { from } else { to })
        }
        Fault::OneWayClient => {
            let mute = dice.chance(MILLION / 2);
            nodes.with(cut, |from, to| victim == if mute { from } else { to })
        }
        Fault::Chain => {
            let first = dice.index(nodes.members.len());
            let chain: Vec<u8> = nodes.members.iter().cycle().skip(first).take(nodes.members.len()).copied().collect();
            let place = |node: u8| chain.iter().position(|other| *other == node);
            let is_far = |a: Option<usize>, b: Option<usize>| a.zip(b).is_some_and(|(a, b)| a.abs_diff(b) > 1);
            nodes.with(cut, |from, to| is_far(place(from), place(to)))
        }
        Fault::Flap => nodes.links().filter(|_| dice.chance(MILLION / 3)).map(|ends| (ends, cut)).collect(),
        Fault::Slow => {
            let low = dice.between((5, 100));
            let rate = if dice.chance(MILLION / 2) { dice.log_uniform((10_000, 200_000)) } else { 0 };
            let link =
                Link { delay_ms: (low, low + dice.between((0, 100))), bytes_per_second: rate, ..Link::default() };
            let everywhere = dice.chance(MILLION / 2);
            nodes.with(link, |from, to| everywhere || from == victim || to == victim)
        }
        Fault::Loss => {
            let link = Link { loss_ppm: dice.between((MILLION / 50, MILLION / 4)), ..Link::default() };
            nodes.with(link, |_, _| true)
        }
        Fault::Duplicate => {
            let link = Link { duplicate_ppm: dice.between((MILLION / 50, MILLION / 2)), ..Link::default() };
            nodes.with(link, |_, _| true)
        }
        Fault::Reorder => {
            let link = Link { reorder_ppm: dice.between((MILLION / 50, MILLION / 2)), ..Link::default() };
            nodes.with(link, |_, _| true)
        }
        _ => nodes.with(cut, |from, to| from == victim || to == victim),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: Nodes<'static> = Nodes { members: &[1, 2, 3], clients: &[101] };

    fn cuts(fault: Fault, seed: u64) -> Vec<(u8, u8)> {
        link_faults(fault, NODES, 2, &mut Dice::new(seed)).into_keys().collect()
    }

    #[test]
    fn an_isolated_node_has_no_link_and_the_others_have_theirs() {
        assert_eq!(cuts(Fault::Isolate, 1), [(1, 2), (2, 1), (2, 3), (2, 101), (3, 2), (101, 2)]);
    }

    #[test]
    fn a_one_way_partition_leaves_the_other_direction_open() {
        for seed in 0..20 {
            let cuts = cuts(Fault::OneWay, seed);
            assert!(cuts.contains(&(1, 2)) != cuts.contains(&(2, 1)) && !cuts.contains(&(1, 3)), "{seed}: {cuts:?}");
        }
    }

    #[test]
    fn a_split_has_members_on_both_sides_and_a_chain_has_two_ends() {
        for seed in 0..20 {
            let between = |cuts: Vec<(u8, u8)>| cuts.into_iter().filter(|(from, to)| *from < 100 && *to < 100).count();
            assert_eq!(between(cuts(Fault::Split, seed)), 4, "{seed}");
            assert_eq!(between(cuts(Fault::Chain, seed)), 2, "{seed}");
        }
    }
}
