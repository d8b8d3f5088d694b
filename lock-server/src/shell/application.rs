//! Runs the lock machine in rsm, and passes its effects to the revoker, the retryer and the ticker.
//!
//! Why this is safe: the replica thread calls this code between two steps, and this code never blocks. If a queue is
//! full, effects are dropped and a flag is set, and the thread that reads the flag rederives them from the state. The
//! ticker only needs the latest [`StateSummary`], which cannot be lost.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use lock_protocol::{Level, Listed, Listing, LocksPage, ReadLocks, Refusal};
use rsm::{Application, Handle, SnapshotPart, StateMachine};
use rsm_service::BootstrapPolicy;
use tokio::sync::watch;

use crate::core::history::ObservedRole;
use crate::core::machine::{Machine, Op, Reply, level};
use crate::core::primary::{RawTime, RetryerEvent, RevokerEvent, SortedEffects, sort_effects};
use crate::shell::history::{History, OutageReporter, Recording};
use crate::shell::metrics::Counters;
use crate::shell::options::table::LockSettings;
use crate::shell::outlet::Outlet;
use crate::shell::watches::Watches;

/// The lock machine, and where its effects go.
#[derive(Debug)]
pub struct LockApplication {
    machine: Machine,
    sinks: EffectSinks,
    settings: LockSettings,
    pub(crate) bootstrap: BootstrapPolicy,
    /// Whether we have already logged that the `tokens` setting has no effect.
    has_warned_of_tokens: bool,
    /// See [`StateMachine::unknown_op`].
    unknown_op: Option<u64>,
    /// Number of times this member has become the active primary.
    terms: u64,
    /// Whether the ops being executed may predate this process.
    is_replaying: bool,
    /// `None` if the history is off.
    recording: Option<Recording>,
    outages: OutageReporter,
}

/// What the ticker and the edge need to know without a visit to the replica thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateSummary {
    /// Set while this member is the active primary.
    pub(crate) serving: Option<Serving>,
    /// The shortest lease of any session. `None` if there are no sessions.
    pub(crate) shortest_lease: Option<Duration>,
    /// Whether a sweep op has something to do.
    pub(crate) needs_sweep: bool,
    /// Service time until a restored cluster opens sessions.
    pub(crate) restore_wait: Option<Duration>,
    /// Whether the session limit has been reached.
    pub(crate) is_at_session_limit: bool,
    /// See [`lock_protocol::Load::is_crowded`].
    pub(crate) is_near_lock_limit: bool,
    /// See [`Machine::needed_revision`].
    pub(crate) revision: u32,
}

/// A period during which this member is the active primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Serving {
    /// When the barrier was executed. Service time counts from here.
    pub(crate) since: RawTime,
    /// Number of the period.
    pub(crate) term: u64,
    /// Number of sessions when it began.
    pub(crate) sessions: usize,
    /// Last op when it began. No session from that time has a higher id.
    pub(crate) op: u64,
}

/// The receivers of effects.
#[derive(Debug)]
pub(crate) struct EffectSinks {
    pub(crate) state_summary: watch::Sender<StateSummary>,
    pub(crate) revoker: Outlet<RevokerEvent>,
    pub(crate) retryer: Outlet<RetryerEvent>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) history: Arc<History>,
}

impl LockApplication {
    /// Creates the application with an empty machine.
    pub(crate) fn new(settings: LockSettings, bootstrap: BootstrapPolicy, outlets: EffectSinks) -> Self {
        let mut machine = Machine::default();
        let recording = outlets.history.record(&mut machine);
        let outages = OutageReporter::new(Arc::clone(&outlets.history), Arc::clone(&outlets.counters));
        LockApplication {
            machine,
            sinks: outlets,
            settings,
            bootstrap,
            has_warned_of_tokens: false,
            unknown_op: None,
            terms: 0,
            is_replaying: true,
            recording,
            outages,
        }
    }

    /// The lock machine.
    pub(crate) fn machine(&self) -> &Machine {
        &self.machine
    }

    pub(crate) fn settings(&self) -> &LockSettings {
        &self.settings
    }

    /// The level and the kind of tokens of this member's state.
    pub(crate) fn level(&self, majority_time_us: u64) -> Level {
        let mut level = Level::default();
        level.oldest_version = level::oldest_version(self.machine.needed_revision()).into();
        level.has_clock_tokens = self.machine.has_clock_tokens();
        level.wants_clock_tokens = self.settings.wants_clock_tokens();
        level.can_upgrade = self.can_upgrade();
        level.warning =
            self.sinks.state_summary.borrow().serving.and_then(|_| self.machine.clock_problem(majority_time_us));
        level
    }

    /// Whether the cluster uses counter tokens even though this member's settings allow clock tokens.
    pub(crate) fn can_upgrade(&self) -> bool {
        self.settings.wants_clock_tokens() && !self.machine.has_clock_tokens()
    }

    /// See [`Watches::read`].
    pub(crate) fn read_locks(&mut self, read: &ReadLocks) -> Result<LocksPage, Refusal> {
        self.sinks.watches.read(&mut self.machine, read)
    }

    /// See [`Watches::list`].
    pub(crate) fn list(&mut self, listing: &Listing) -> Result<Listed, Refusal> {
        self.sinks.watches.list(&mut self.machine, listing)
    }

    /// Number of times this member has become the active primary.
    pub(crate) fn times_primary(&self) -> u64 {
        self.terms
    }

    /// Whether the machine's statistics may include events from before this process started.
    pub(crate) fn is_replaying(&self) -> bool {
        self.is_replaying
    }

    /// Counts all further ops as new events. `was_old` is false if the ops so far were new too.
    pub(crate) fn end_replay(&mut self, was_old: bool) {
        if std::mem::take(&mut self.is_replaying) && was_old {
            self.machine.reset_counters();
        }
    }

    pub(crate) fn recording(&self) -> Option<&Recording> {
        self.recording.as_ref()
    }

    /// Passes finished holds, waits and runs to the history, and checks for an outage. `is_following` says whether this
    /// member is keeping up with a primary, and `is_in_contact` is [`rsm::Handle::is_in_contact`].
    pub(crate) fn sample_history(&mut self, is_following: bool, is_in_contact: bool) {
        let role = if self.sinks.state_summary.borrow().serving.is_some() {
            ObservedRole::Primary
        } else if is_following {
            ObservedRole::Backup
        } else {
            ObservedRole::Behind
        };
        if let Some(recording) = &mut self.recording {
            recording.sample(&mut self.machine, role);
        }
        // After pauses, a member keeps its role for the first few seconds of an outage, and those must count too.
        self.outages.sample(&self.machine, if is_in_contact { role } else { ObservedRole::Behind });
    }

    fn publish_summary(&self, serving: impl FnOnce(Option<Serving>) -> Option<Serving>) {
        let shortest_lease = self.machine.shortest_lease();
        let needs_sweep = self.machine.needs_sweep();
        let restore_wait = self.machine.waits_after_restore();
        let is_at_session_limit = self.machine.is_at_session_limit();
        self.sinks.state_summary.send_if_modified(|state_summary| {
            let next = StateSummary {
                serving: serving(state_summary.serving),
                shortest_lease,
                needs_sweep,
                restore_wait,
                is_at_session_limit,
                is_near_lock_limit: self.machine.is_near_lock_limit(),
                revision: self.machine.needed_revision(),
            };
            let differs = *state_summary != next;
            *state_summary = next;
            differs
        });
    }
}

/// Raises the level of a new or old cluster without waiting for a client, so that an idle cluster reports its final
/// level and kind of tokens. Any command has that effect, because [`Application::first_command`] precedes it.
pub(crate) async fn raise_level(handle: Handle, mut state_summary: watch::Receiver<StateSummary>) {
    while state_summary
        .wait_for(|state_summary| state_summary.serving.is_some() && state_summary.revision < level::RESERVATIONS)
        .await
        .is_ok()
    {
        if handle.submit(Op::Sweep.encode(), true).await.is_ok() || state_summary.changed().await.is_err() {
            return;
        }
    }
}

impl StateMachine for LockApplication {
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8> {
        static MALFORMED: LazyLock<Vec<u8>> = LazyLock::new(|| Reply::Malformed.encode());
        let reply = self.machine.apply(op, command);
        let faults = self.machine.take_job_faults();
        if !self.is_replaying {
            for (name, fault) in faults {
                self.sinks.counters.job_fault(&name, fault);
            }
        }
        if reply == *MALFORMED {
            self.unknown_op.get_or_insert(op);
        }
        if !self.settings.wants_clock_tokens() && self.machine.has_clock_tokens() && !self.has_warned_of_tokens {
            self.has_warned_of_tokens = true;
            tracing::warn!(
                "the setting 'tokens = counter' has no effect, because the cluster already uses \
                 clock-based tokens; remove the setting"
            );
        }
        reply
    }

    fn unknown_op(&self) -> Option<u64> {
        self.unknown_op
    }

    fn snapshot(&self) -> Vec<u8> {
        self.machine.snapshot()
    }

    fn begin_snapshot(&mut self, budget_bytes: usize) -> SnapshotPart {
        self.machine.begin_snapshot(budget_bytes)
    }

    fn next_snapshot_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        self.machine.next_snapshot_part(budget_bytes)
    }

    fn abandon_snapshot(&mut self) {
        self.machine.abandon_snapshot();
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.machine.restore(snapshot)?;
        if let Some(recording) = &mut self.recording {
            recording.sampler.on_snapshot_installed(&mut self.machine);
        }
        Ok(())
    }

    fn hash(&self) -> u64 {
        self.machine.hash()
    }
}

impl Application for LockApplication {
    fn needed_revision(&self) -> u32 {
        self.machine.needed_revision()
    }

    fn revision_of_command(&self, command: &[u8]) -> u32 {
        // No op can raise this state any further, so an up-to-date cluster decodes nothing here.
        if self.machine.needed_revision() == level::HIGHEST {
            return level::HIGHEST;
        }
        Op::decode(command).map_or(level::FIRST, |op| op.level())
    }

    fn clock_command(&self, majority_time_us: u64) -> Option<Vec<u8>> {
        self.machine.lags_behind(majority_time_us).then(|| Op::RaiseTokens { floor: majority_time_us }.encode())
    }

    fn defers_bootstrap(&self) -> Option<&'static str> {
        let advice = if self.settings.has_bootstrap_code() {
            "the data directories of all members are empty: for a new cluster, run 'lockctl init' with the path of the \
             bootstrap-code file; if the cluster had data, check the volumes or restore a backup instead"
        } else {
            "the data directories of all members are empty: for a new cluster, run 'lockctl init'; if the cluster had \
             data, check the volumes or restore a backup instead"
        };
        self.bootstrap.awaits_operator().then_some(advice)
    }

    fn first_command(&self, majority_time_us: u64) -> Option<Vec<u8>> {
        if let Some(problem) = self.machine.clock_problem(majority_time_us) {
            tracing::warn!("{problem}");
        }
        self.machine.first_op_of_view(self.settings.wants_clock_tokens(), majority_time_us).map(|op| op.encode())
    }

    fn may_bootstrap(&self) -> bool {
        self.bootstrap != BootstrapPolicy::Forbidden
    }

    fn serving(&mut self) {
        self.end_replay(true);
        self.machine.set_serving(true);
        self.terms += 1;
        let op = self.machine.applied_op();
        let sessions = self.machine.session_count();
        let serving = Serving { since: RawTime::now(), term: self.terms, sessions, op };
        tracing::info!(op, sessions, "serving");
        if let Some(wait) = self.machine.waits_after_restore() {
            tracing::warn!(
                wait = wire::readable(wait),
                "the cluster was restored from a backup, and will accept clients once the old cluster's leases have \
                 expired"
            );
        }
        self.publish_summary(|_| Some(serving));
        self.outages.begin_serving(&self.machine);
        self.sample_history(false, true);
        self.sinks.watches.begin();
        self.sinks.revoker.send(RevokerEvent::Serving);
    }

    fn stopped_serving(&mut self) {
        // It may have lost its majority seconds ago, so the cluster must not count as active at this moment.
        self.sample_history(false, false);
        self.machine.set_serving(false);
        tracing::info!("stopped serving");
        self.publish_summary(|_| None);
        self.sinks.watches.end();
        self.sinks.revoker.send(RevokerEvent::Stopped);
        self.sinks.retryer.send(RetryerEvent::Stopped);
    }

    fn executed(&mut self) {
        let SortedEffects { revokes, widely_held, has_lost_effects: has_lost, grants, notices } =
            sort_effects(self.machine.take_effects());
        let asked = revokes.len() + widely_held.iter().map(|(_, holders)| holders).sum::<usize>();
        if asked > 0 {
            self.sinks.counters.count_revokes(asked);
        }
        self.sinks.retryer.send_chunked(grants, RetryerEvent::Granted);
        self.sinks.revoker.send_chunked(notices, RevokerEvent::Notices);
        self.sinks.revoker.send_chunked(revokes, RevokerEvent::Revokes);
        self.sinks
            .revoker
            .send_chunked(widely_held.into_iter().map(|(name, _)| name).collect(), RevokerEvent::WidelyHeld);
        if has_lost {
            self.sinks.revoker.report_lost_events();
        }
        self.sinks.watches.collect(&mut self.machine);
        self.publish_summary(|serving| serving);
    }
}
