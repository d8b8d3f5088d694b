//! Injects the faults. Each step starts one or two, waits, and then undoes them.
//!
//! A step never exceeds what the service tolerates. It only destroys a member's store while all members are in sync,
//! because a three-member cluster cannot survive losing two stores. At most one fault at a time affects the member list
//! or a store. Which faults destroy a store depends on the durability mode (see [`Fault::destroys_log`]).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use lock_client::MemberStatus;
use lock_protocol::ViewSummary;
use rsm::Durability;
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until};

use super::endurance::Delays;
use super::fault::{Fault, Nodes, link_faults};
use super::fleet::{Client, ClientConfig};
use super::network::LinkFaults;
use super::operator::{PendingChange, removal_view_in_log};
use super::testbed::{Disks, Testbed, client_node, member_node};
use crate::lab::{Checked, Cluster, Failure, Hosts, StopSignal, monotonic_time};
use crate::simulator::dice::{Dice, MILLION};

/// Minimum and maximum time between state changes of a flapping link, in ms.
const FLAP_MS: (u64, u64) = (50, 500);
/// Maximum wait for each condition in a rolling restart.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(3);
pub(super) const POLL: Duration = Duration::from_millis(50);
/// Smallest cluster in which a member may lose its store.
const MEMBERS_MIN: usize = 3;

/// How to undo a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Undo {
    Heal,
    Launch(u64),
    Continue(u64),
    ContinueClient(usize),
    EmptyDisk(u64),
    SpeedUpDisk(u64),
    ResetClock(u8),
    UnblockOutput(u64),
}

/// A round's cluster and clients, and the faults injected so far.
#[derive(Debug)]
pub(crate) struct Scene<'a> {
    pub(crate) testbed: &'a Testbed,
    // Dropped before the cluster, whose directory contains the disks.
    pub(crate) disks: Disks,
    pub(crate) cluster: Cluster,
    /// The faults on each node's host.
    pub(super) hosts: Hosts,
    pub(super) delays: Delays,
    /// How many times the check that a new client is served has passed.
    pub(super) availability_checks: u64,
    /// Planned duration of the faults.
    pub(super) fault_duration: Duration,
    pub(crate) client_config: ClientConfig,
    pub(crate) clients: Vec<Client>,
    pub(crate) dice: Dice,
    pub(crate) faults: BTreeMap<Fault, u64>,
    /// Everything that happened in the round, which is saved if the round fails.
    pub(crate) log: Vec<String>,
    pub(crate) verbose: bool,
    pub(crate) started_at: Instant,
    next_client: u64,
    pub(super) stopped: BTreeSet<u64>,
    /// Members whose disk has been full, and which are therefore allowed to exit.
    pub(crate) had_full_disk: BTreeSet<u64>,
    /// Members whose disk is full and that would lose their log if they exited.
    full: BTreeSet<u64>,
    flapping: Option<LinkFaults>,
    /// The member list change in progress.
    pub(super) pending_change: Option<PendingChange>,
    /// Members whose addition, removal or replacement was requested.
    pub(super) change_targets: BTreeSet<u64>,
    /// Members whose store has been in sync at some point. If such a member is removed, it finds out and exits.
    pub(super) joined: BTreeSet<u64>,
    /// Members that exited because the view with this number does not list their store.
    pub(super) removed_in_view: BTreeMap<u64, u64>,
    /// Number of member list changes.
    pub(super) changes: u64,
    /// Number of member starts, each with new clocks.
    pub(super) starts: u64,
}

impl<'a> Scene<'a> {
    pub(crate) fn new(
        testbed: &'a Testbed,
        disks: Disks,
        cluster: Cluster,
        hosts: Hosts,
        crew: ClientConfig,
        dice: Dice,
    ) -> Scene<'a> {
        Scene {
            joined: cluster.listed().clone(),
            testbed,
            disks,
            cluster,
            hosts,
            delays: Delays::default(),
            availability_checks: 0,
            fault_duration: Duration::ZERO,
            client_config: crew,
            clients: Vec::new(),
            dice,
            faults: BTreeMap::new(),
            log: Vec::new(),
            verbose: false,
            started_at: Instant::now(),
            next_client: 1,
            stopped: BTreeSet::new(),
            had_full_disk: BTreeSet::new(),
            full: BTreeSet::new(),
            flapping: None,
            pending_change: None,
            change_targets: BTreeSet::new(),
            removed_in_view: BTreeMap::new(),
            changes: 0,
            starts: 0,
        }
    }

    /// Starts a client in this slot.
    pub(crate) fn start_client(&mut self, slot: usize) -> Checked<Client> {
        let number = self.next_client;
        let seed = self.dice.number();
        self.next_client += 1;
        let through = self.client_command_prefix(slot)?;
        self.client_config.start(number, slot, seed, &through)
    }

    /// The command-line prefix that runs a command on the host of the client in this slot.
    pub(super) fn client_command_prefix(&mut self, slot: usize) -> Checked<Vec<String>> {
        let mut through = self.testbed.client_command_prefix(slot, &mut self.dice);
        through.extend(self.hosts.command_prefix(client_node(slot))?);
        through.extend(self.cluster.tls_command_prefix());
        Ok(through)
    }

    /// Injects one or two of these faults, waits, and then undoes them.
    pub(crate) async fn step(&mut self, among: &[Fault]) -> Checked<()> {
        let members = self.cluster.listed().len();
        let mode = self.cluster.durability();
        let among: Vec<Fault> = among.iter().copied().filter(|fault| fault.applies_to(members, mode)).collect();
        if among.is_empty() {
            return Ok(());
        }
        let first = *self.dice.pick(&among);
        if first.is_restore() {
            return self.restore(first).await;
        }
        if first.is_short_pauses() {
            return self.run_short_pauses(first).await;
        }
        let others: Vec<Fault> = among.iter().copied().filter(|other| first.is_compatible_with(*other)).collect();
        if first.is_lasting() && self.dice.chance(MILLION / 3 * 2) {
            let second = (!others.is_empty()).then(|| *self.dice.pick(&others)).filter(|other| other.is_lasting());
            let lasting: Vec<Fault> = second.into_iter().chain([first]).collect();
            if self.run_lasting_faults(&lasting, &among).await? {
                return Ok(());
            }
        }
        let mut undone = self.inject_if_tolerated(first).await?;
        // Member list changes are combined with another fault more often.
        let share = if first.changes_member_list() { MILLION / 3 * 2 } else { MILLION / 3 };
        if self.dice.chance(share) && !others.is_empty() {
            let second = *self.dice.pick(&others);
            undone.extend(self.inject_if_tolerated(second).await?);
        }
        let hold = self.hold_ms(first);
        self.hold(Duration::from_millis(hold)).await;
        self.undo(undone).await?;
        self.wait_for_change().await?;
        sleep(Duration::from_millis(self.dice.log_uniform((1, 3000)))).await;
        Ok(())
    }

    fn hold_ms(&mut self, fault: Fault) -> u64 {
        let lease_ms = self.client_config.lease.as_millis() as u64;
        match fault {
            Fault::Stop | Fault::StopPrimary | Fault::StopClient | Fault::CutClient => {
                self.dice.between((lease_ms, lease_ms * 2))
            }
            Fault::StopAll | Fault::NoMajority | Fault::OneWayClient => self.outage_ms(),
            fault if fault.is_network_fault() || fault.is_lasting() => self.dice.log_uniform((500, 8000)),
            _ => self.dice.log_uniform((1, 4000)),
        }
    }

    async fn hold(&mut self, time: Duration) {
        let until = Instant::now() + time;
        let mut is_cut = true;
        while let (Some(shape), Some(network), true) = (&self.flapping, self.testbed.network(), Instant::now() < until)
        {
            sleep(Duration::from_millis(self.dice.between(FLAP_MS))).await;
            is_cut = !is_cut;
            network.set_faults(if is_cut { shape } else { &EMPTY });
        }
        sleep_until(until).await;
    }

    /// Injects a fault if the cluster tolerates it at this moment.
    pub(super) async fn inject_if_tolerated(&mut self, fault: Fault) -> Checked<Vec<Undo>> {
        let running: Vec<u64> = self.cluster.live().into_iter().filter(|id| !self.stopped.contains(id)).collect();
        let forgets = fault.destroys_log(self.cluster.durability());
        if running.is_empty() || (forgets && !self.may_lose_store().await) {
            return Ok(Vec::new());
        }
        let any = *self.dice.pick(&running);
        let member = match fault {
            Fault::KillPrimary | Fault::StopPrimary | Fault::IsolatePrimary => self.primary().await.unwrap_or(any),
            _ => any,
        };
        self.inject(fault, member).await
    }

    /// Injects a fault. `member` is the victim, if the fault has one.
    pub(super) async fn inject(&mut self, fault: Fault, member: u64) -> Checked<Vec<Undo>> {
        let slot = self.dice.index(self.clients.len());
        let undo = match fault {
            Fault::Kill | Fault::KillPrimary => {
                self.kill(&[member]).await?;
                vec![Undo::Launch(member)]
            }
            Fault::KillHost => {
                self.kill(&[member]).await?;
                self.cluster.wipe_memory(member)?;
                vec![Undo::Launch(member)]
            }
            Fault::KillAll => {
                let all = self.cluster.live();
                self.kill(&all).await?;
                all.into_iter().map(Undo::Launch).collect()
            }
            Fault::Stop | Fault::StopPrimary => {
                self.cluster.signal(member, Signal::STOP)?;
                self.stopped.insert(member);
                vec![Undo::Continue(member)]
            }
            Fault::StopClient => {
                self.clients[slot].signal(Signal::STOP)?;
                vec![Undo::ContinueClient(slot)]
            }
            Fault::KillClient => {
                let heir = self.start_client(slot)?;
                std::mem::replace(&mut self.clients[slot], heir).kill().await?;
                Vec::new()
            }
            Fault::FullDisk if !self.disks.are_small() || self.filler_file(member).exists() => return Ok(Vec::new()),
            Fault::FullDisk => {
                self.had_full_disk.insert(member);
                if fault.destroys_log(self.cluster.durability()) {
                    self.full.insert(member);
                }
                fill_disk(&self.filler_file(member))?;
                vec![Undo::EmptyDisk(member)]
            }
            Fault::RollingRestart => self.rolling_restart().await?,
            Fault::LostStore => {
                self.kill(&[member]).await?;
                self.wipe_store(member)?;
                vec![Undo::Launch(member)]
            }
            outage if outage.is_outage() => self.inject_outage(outage).await?,
            list if list.changes_member_list() => {
                if !self.change_list(list).await? {
                    return Ok(Vec::new());
                }
                Vec::new()
            }
            lasting if lasting.is_lasting() => self.inject_lasting(lasting, member, slot)?,
            network => self.inject_network_fault(network, member, slot),
        };
        *self.faults.entry(fault).or_default() += 1;
        self.log_event(&format!("{fault}: {undo:?}"));
        Ok(undo)
    }

    /// The file used to fill this member's disk.
    fn filler_file(&self, id: u64) -> PathBuf {
        self.cluster.disk(id).join("filler")
    }

    fn inject_network_fault(&mut self, fault: Fault, member: u64, slot: usize) -> Vec<Undo> {
        let Some(network) = self.testbed.network() else { return Vec::new() };
        let running = self.cluster.live().into_iter().filter(|id| !self.cluster.listed().contains(id));
        let members: Vec<u8> = self.cluster.listed().iter().copied().chain(running).map(member_node).collect();
        let clients: Vec<u8> = (0..self.clients.len()).map(client_node).collect();
        let nodes = Nodes { members: &members, clients: &clients };
        let is_of_client = matches!(fault, Fault::CutClient | Fault::OneWayClient);
        let victim = if is_of_client { client_node(slot) } else { member_node(member) };
        let shape = link_faults(fault, nodes, victim, &mut self.dice);
        network.set_faults(&shape);
        let links: Vec<String> = shape.iter().map(|((from, to), _)| format!("{from}>{to}")).collect();
        let like = shape.values().next().copied().unwrap_or_default();
        self.flapping = (fault == Fault::Flap).then_some(shape);
        self.log_event(&format!("{fault}: {like:?} on {}", links.join(" ")));
        vec![Undo::Heal]
    }

    pub(super) async fn kill(&mut self, members: &[u64]) -> Checked<()> {
        for id in members {
            self.cluster.signal(*id, Signal::KILL)?;
        }
        for id in members {
            self.cluster.wait_for_exit(*id).await?;
            self.stopped.remove(id);
        }
        Ok(())
    }

    /// Empties the store of a dead member.
    pub(super) fn wipe_store(&mut self, id: u64) -> Checked<()> {
        self.joined.remove(&id);
        self.cluster.wipe(id)
    }

    async fn rolling_restart(&mut self) -> Checked<Vec<Undo>> {
        for id in self.cluster.live() {
            // A member cannot hand over until it is active, so skip any member that is not active within
            // `RESTART_WAIT_MAX`, for example because it is isolated.
            let is_member = self.cluster.listed().contains(&id) && !self.stopped.contains(&id);
            if !is_member || !self.is_back(id).await || !self.wait_until_safe_to_stop().await {
                continue;
            }
            self.cluster.send(id, StopSignal::Term)?;
            let status = self.cluster.wait_for_exit(id).await?;
            if status.success() {
                self.launch(id)?;
                self.is_back(id).await;
            } else {
                self.explain_exit(id, status)?;
            }
        }
        Ok(Vec::new())
    }

    /// Waits until it is safe to stop one more member cleanly. If logs are not durable, the other members must have a
    /// copy of its data. Returns false if this takes longer than `RESTART_WAIT_MAX`.
    async fn wait_until_safe_to_stop(&self) -> bool {
        let mode = self.cluster.durability();
        if !mode.is_volatile() {
            return true;
        }
        let until = Instant::now() + RESTART_WAIT_MAX;
        while Instant::now() < until {
            let is_kept = mode == Durability::Ring && self.all_in_sync().await;
            if is_kept || self.may_lose_store().await {
                return true;
            }
            sleep(POLL).await;
        }
        false
    }

    /// Whether it is safe for one member to lose its store: all the others have theirs and are not about to lose them.
    pub(super) async fn may_lose_store(&self) -> bool {
        self.cluster.listed().len() >= MEMBERS_MIN && self.full.is_empty() && self.all_in_sync().await
    }

    /// Waits until all members are in sync. Returns false if this takes longer than `RESTART_WAIT_MAX`.
    pub(super) async fn await_sync(&self) -> bool {
        let until = Instant::now() + RESTART_WAIT_MAX;
        while Instant::now() < until {
            if self.all_in_sync().await {
                return true;
            }
            sleep(POLL).await;
        }
        false
    }

    async fn is_back(&self, id: u64) -> bool {
        let until = Instant::now() + RESTART_WAIT_MAX;
        while Instant::now() < until {
            if self.cluster.status(id).await.is_some_and(|status| status.serving) {
                return true;
            }
            sleep(POLL).await;
        }
        false
    }

    pub(super) async fn undo(&mut self, undone: Vec<Undo>) -> Checked<()> {
        for undo in undone {
            match undo {
                Undo::Heal => self.heal_network(),
                Undo::Launch(id) if self.cluster.live().contains(&id) => {}
                Undo::Launch(id) => self.launch(id)?,
                // The process may have been killed since.
                Undo::Continue(id) if !self.stopped.remove(&id) => {}
                Undo::Continue(id) => self.cluster.signal(id, Signal::CONT)?,
                Undo::ContinueClient(slot) => self.clients[slot].signal(Signal::CONT)?,
                Undo::EmptyDisk(id) => {
                    std::fs::remove_file(self.filler_file(id))?;
                    self.full.remove(&id);
                }
                Undo::SpeedUpDisk(id) => self.hosts.delay_flushes(member_node(id), Duration::ZERO)?,
                Undo::ResetClock(node) => self.hosts.step_clock(node, 0)?,
                Undo::UnblockOutput(id) => self.cluster.unblock_output(id),
            }
            self.log_event(&format!("over: {undo:?}"));
        }
        self.delays = Delays::default();
        self.handle_exits()
    }

    fn heal_network(&mut self) {
        self.flapping = None;
        if let Some(network) = self.testbed.network() {
            network.heal();
        }
    }

    /// Handles members that exited on their own.
    pub(super) fn handle_exits(&mut self) -> Checked<()> {
        for id in self.cluster.live() {
            if let Some(status) = self.cluster.has_ended(id) {
                self.explain_exit(id, status)?;
            }
        }
        Ok(())
    }

    /// Restarts members whose disk was full, and accepts the exit of removed members. Any other exit is a violation.
    fn explain_exit(&mut self, id: u64, status: ExitStatus) -> Checked<()> {
        let log = std::fs::read_to_string(self.cluster.log(id))?;
        match excuse_for_exit(id, &log, &self.change_targets, &self.had_full_disk) {
            Some(Excuse::Removed { view }) => {
                self.log_event(&format!("member {id} ended because view {view} does not list it"));
                self.removed_in_view.insert(id, view);
            }
            Some(Excuse::FullDisk) => {
                self.log_event(&format!("member {id} ended with {status}, its disk was full"));
                self.launch(id)?;
            }
            None => return Err(Failure::Wrong(format!("member {id} ended by itself with {status}"))),
        }
        Ok(())
    }

    pub(super) fn launch(&mut self, id: u64) -> Checked<()> {
        self.starts += 1;
        let mut through = self.testbed.member_command_prefix(id, &mut self.dice);
        through.extend(self.hosts.command_prefix(member_node(id))?);
        self.cluster.set_launcher(id, through);
        self.cluster.launch(id)
    }

    /// The latest view that any member reports.
    pub(super) async fn latest_view(&self) -> Option<ViewSummary> {
        let statuses = self.cluster.statuses().await;
        statuses.into_values().filter_map(|status| status.view).max_by_key(|view| view.id)
    }

    /// Primary of the latest known view.
    pub(super) async fn primary(&self) -> Option<u64> {
        let latest = self.latest_view().await?;
        self.cluster.live().contains(&latest.primary).then_some(latest.primary).filter(|id| !self.stopped.contains(id))
    }

    /// Whether exactly the listed members are in sync in one view, with no change in progress.
    pub(super) async fn all_in_sync(&self) -> bool {
        let listed = self.cluster.listed();
        let statuses = self.cluster.statuses().await;
        let views: BTreeSet<u64> = statuses.values().filter_map(|status| Some(status.view.as_ref()?.id)).collect();
        let is_in_sync = |status: &MemberStatus| {
            status.serving && status.view.as_ref().is_some_and(|view| view.in_sync.iter().eq(listed))
        };
        let all_answer = statuses.keys().eq(listed) && self.pending_change.is_none();
        all_answer && views.len() == 1 && statuses.values().all(is_in_sync)
    }

    pub(crate) fn log_event(&mut self, what: &str) {
        let line =
            format!("{:8.3} s ({} ns) {what}", self.started_at.elapsed().as_secs_f64(), monotonic_time().as_nanos());
        if self.verbose {
            println!("  {line}");
        }
        self.log.push(line);
    }
}

static EMPTY: LinkFaults = LinkFaults::new();

/// Writes until the disk is full.
fn fill_disk(path: &Path) -> Checked<()> {
    use std::io::Write;
    let mut file = std::fs::File::create(path)?;
    for block in [vec![0; 1 << 20], vec![0; 4096]] {
        while file.write_all(&block).is_ok() {}
    }
    Ok(())
}

/// Why a member may exit by itself.
#[derive(Debug, PartialEq, Eq)]
enum Excuse {
    Removed { view: u64 },
    FullDisk,
}

/// The sets are the fields of [`Scene`] with the same names.
fn excuse_for_exit(id: u64, log: &str, asked_about: &BTreeSet<u64>, starved: &BTreeSet<u64>) -> Option<Excuse> {
    if let Some(view) = removal_view_in_log(log)
        && asked_about.contains(&id)
    {
        return Some(Excuse::Removed { view });
    }
    starved.contains(&id).then_some(Excuse::FullDisk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_or_a_removal_that_nobody_requested_has_no_excuse() {
        let asked_about = BTreeSet::from([1]);
        let starved = BTreeSet::from([2]);
        let excuse = |id: u64, log: &str| excuse_for_exit(id, log, &asked_about, &starved);
        let removed = "lock-server: this member cannot continue, because it was removed (view 7)\n";
        assert_eq!(excuse(1, removed), Some(Excuse::Removed { view: 7 }));
        assert_eq!(excuse(2, "lock-server: the disk is full\n"), Some(Excuse::FullDisk));

        assert_eq!(excuse(1, "thread 'main' panicked at src/main.rs:1:1\n"), None);
        assert_eq!(excuse(3, removed), None);
    }
}
