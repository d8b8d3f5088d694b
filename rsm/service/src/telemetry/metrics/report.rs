//! What the monitoring port reports: the metrics page and the probe results.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use daemon::metrics::Page;
use rsm::{Handle, MemberId, SlotState, Status};
use wire::Tls;
use wire::status::Role;

use super::counters::ConnectionCounters;
use super::families::*;
use crate::expiry;
use crate::status::{MemberWatch, own_role, why_stuck};

/// The replica thread starts a round every few milliseconds. If it has started none for this long, the thread or its
/// medium is hung. The longest legitimate round installs a snapshot of a million records, which takes up to 10 s on a
/// slow machine.
pub(crate) const SILENT_MAX: Duration = Duration::from_secs(30);
/// Upper bound of the first bucket, as a power of two in ns. It holds all flushes shorter than 2^10 ns, about a
/// microsecond.
const FLUSH_FIRST_BUCKET_LOG2: usize = 10;
/// Timeout for the application's own metrics, which a hung replica does not report.
const OWN_METRICS_TIMEOUT: Duration = Duration::from_secs(2);
const ROLES: [(Role, &str); 7] = [
    (Role::Primary, "primary"),
    (Role::Backup, "backup"),
    (Role::Syncing, "syncing"),
    (Role::Learner, "learner"),
    (Role::Witness, "witness"),
    (Role::Unlisted, "unlisted"),
    (Role::Leaving, "leaving"),
];

/// Application-specific metrics.
pub trait Families: Send + Sync + 'static {
    /// Adds these metrics to the page. There is no `handle` until the store is open.
    fn report(&self, page: &mut Page, handle: Option<&Handle>) -> impl Future<Output = ()> + Send;
}

/// The source of all responses on the monitoring port.
pub(crate) struct Probe<F> {
    /// Prefix of all metric names.
    pub(crate) prefix: &'static str,
    pub(crate) member: MemberId,
    /// Name of the cluster.
    pub(crate) cluster: String,
    pub(crate) counters: Arc<ConnectionCounters>,
    pub(crate) watch: Arc<MemberWatch>,
    pub(crate) started_at: SystemTime,
    pub(crate) tls: Option<Tls>,
    /// Empty until the store is open.
    pub(crate) handle: OnceLock<Handle>,
    pub(crate) families: F,
}

impl<F: Families> Probe<F> {
    /// Whether the process is healthy, in one line. A member that is opening its store is alive, however long that
    /// takes.
    pub(crate) fn health(&self) -> Result<String, String> {
        let Some(handle) = self.handle.get() else { return Ok("alive".into()) };
        let silent = handle.silent_for();
        if silent > SILENT_MAX {
            return Err(format!(
                "the replica thread has made no progress for {}; check the disk and CPU",
                wire::readable(silent)
            ));
        }
        Ok("alive".into())
    }

    /// Whether the cluster can rely on this member, in one line. A rolling restart stops the next
    /// member as soon as this is true, so the member must count for commits and have the data.
    pub(crate) fn readiness(&self) -> Result<String, String> {
        self.health()?;
        self.ready_status().map(|status| status_text(&status)).map_err(|reason| format!("not ready: {reason}"))
    }

    fn ready_status(&self) -> Result<Arc<Status>, String> {
        let handle = self.handle.get().ok_or("opening the data directory")?;
        why_stuck(handle).map_or(Ok(()), Err)?;
        if let Some(tls) = &self.tls {
            expiry::check(tls)?;
        }
        self.watch.unlinked_warning().map_or(Ok(()), Err)?;
        let status = handle.status();
        match &status.waits_for {
            Some(reason) => Err(reason.clone()),
            None if !status.is_in_sync() => {
                Err(format!("still copying data from the primary ({})", status_text(&status)))
            }
            None if !handle.has_caught_up() => Err(format!("still catching up on the log ({})", status_text(&status))),
            None => Ok(status),
        }
    }

    /// The metrics page. It has no replica metrics while the store is being opened.
    pub(crate) async fn metrics(&self) -> String {
        let mut page = Page::new(self.prefix);
        let handle = self.handle.get();
        self.report_process(&mut page, handle.map_or("", Handle::durability));
        match handle {
            Some(handle) => {
                self.report_replica(&mut page, handle);
                report_medium(&mut page, handle);
            }
            None => page.value(&SERVING, 0),
        }
        // If this takes too long, the page still has the other metrics, which show the reason.
        drop(tokio::time::timeout(OWN_METRICS_TIMEOUT, self.families.report(&mut page, handle)).await);
        page.labelled(&CONNECTIONS, "peer", self.counters.connections.iter());
        page.labelled(&TURNED_AWAY, "reason", self.counters.turned_away.iter());
        page.text()
    }

    fn report_process(&self, page: &mut Page, medium: &str) {
        let version = env!("CARGO_PKG_VERSION");
        let member = self.member.to_string();
        let own = [("version", version), ("member", member.as_str()), ("cluster", &self.cluster)];
        page.info(&INFO, &[&own[..], &[("durability", self.watch.mode()), ("medium", medium)]].concat());
        let seconds = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        page.value(&START, seconds(self.started_at));
        page.value(&READY, u8::from(self.readiness().is_ok()));
        let limits =
            self.tls.iter().map(Tls::validity).flat_map(|valid| [("start", *valid.start()), ("end", *valid.end())]);
        page.labelled(&CERTIFICATE, "limit", limits.map(|(limit, time)| (limit, seconds(time))));
        page.value(&TLS_REJECTED, u8::from(self.tls.as_ref().is_some_and(Tls::is_rejected)));
        page.labelled(&AUTHORITIES, "fingerprint", self.tls.iter().map(|tls| (tls.authorities_fingerprint(), 1)));
        page.value(&MEMORY, resident_bytes());
        page.value(&LINES_DROPPED, daemon::output::dropped_lines());
    }

    fn report_replica(&self, page: &mut Page, handle: &Handle) {
        let status = handle.status();
        let statistics = handle.statistics();
        let role = own_role(&status);
        page.value(&SERVING, u8::from(status.serving));
        page.labelled(&ROLE, "role", ROLES.map(|(other, name)| (name, u8::from(other == role))));
        page.labelled(
            &CLUSTER_INFO,
            "cluster_id",
            status.view.iter().map(|view| (format!("{:032x}", view.cluster.0), 1)),
        );
        page.value(&LOST_COMMITS, u8::from(handle.lost_commit().is_some()));
        page.value(&STORE_UNLINKED, u8::from(self.watch.unlinked_warning().is_some()));
        let clocks = handle.compare_clocks().into_iter().flat_map(|clocks| clocks.differences_us);
        page.labelled(&CLOCK_DIFFERENCE, "member", clocks.map(|(member, us)| (member, us as f64 / 1e6)));
        page.value(&VIEW, view_number(&status));
        page.value(&VIEW_CHANGES, statistics.views);
        page.value(&ELECTION_TIMEOUT, handle.election_timeout().as_secs_f64());
        page.labelled(&MEMBERS, "standing", member_counts(handle, &status, &self.watch));
        page.value(&LAST_OP, status.last.op);
        page.value(&COMMIT_OP, status.commit_op);
        page.value(&APPLIED_OP, status.executed_op);
        let lag = status.acknowledged.iter().map(|(member, op)| (member, status.last.op.saturating_sub(*op)));
        page.labelled(&LAG, "member", lag);
        page.value(&MESSAGES_DROPPED, statistics.dropped_messages);
        page.value(&MEMBERS_BROKEN, statistics.peer_protocol_errors);
        page.value(&LOG, status.log_bytes);
        page.value(&LOG_ROOM, status.log_capacity_bytes);
    }
}

fn report_medium(page: &mut Page, handle: &Handle) {
    let rsm::Statistics { store, snapshots, .. } = handle.statistics();
    page.value(&LOG_WRITTEN, store.appended_bytes);
    let classes = store.flush_histogram;
    let first: u64 = classes[..=FLUSH_FIRST_BUCKET_LOG2].iter().sum();
    // The last bucket has no upper bound.
    let bounded = (FLUSH_FIRST_BUCKET_LOG2 + 1..classes.len() - 1).map(|power| (power, classes[power]));
    let classes = std::iter::once((FLUSH_FIRST_BUCKET_LOG2, first)).chain(bounded);
    let classes = classes.map(|(power, count)| ((1_u64 << power) as f64 / 1e9, count));
    page.histogram(&FLUSH, classes, store.timed_flushes, store.flush_sum_ns as f64 / 1e9);
    page.value(&SCRUBBED, store.scrubbed_bytes);
    page.value(&SCRUB_FOUND, store.scrub_findings);
    page.value(&SNAPSHOTS, snapshots.count);
    page.value(&SNAPSHOT_TIME, snapshots.sum_us as f64 / 1e6);
    page.value(&SNAPSHOT_LAST, snapshots.last_us as f64 / 1e6);
    page.value(&SNAPSHOT_SIZE, snapshots.last_bytes);
}

/// The member's role and view, in one line.
pub(crate) fn status_text(status: &Status) -> String {
    let role = own_role(status);
    let name = ROLES.iter().find(|(other, _)| *other == role).map_or("unknown", |(_, name)| name);
    let primary = match status.view.as_ref() {
        Some(view) if role != Role::Primary => format!(", member {} is primary", view.primary),
        _ => String::new(),
    };
    format!("{name} in view {}{primary}", view_number(status))
}

fn view_number(status: &Status) -> u64 {
    status.view.as_ref().map_or(0, |view| view.number)
}

/// Counts the view's members: the unreachable ones, and the others by their state in the view.
fn member_counts(handle: &Handle, status: &Status, watch: &MemberWatch) -> [(&'static str, usize); 4] {
    let unreachable = watch.unreachable(handle, status);
    let slots = || status.view.iter().flat_map(|view| &view.slots).filter(|slot| !unreachable.contains(&slot.member));
    let count = |state| slots().filter(|slot| slot.state == state).count();
    [
        ("in_sync", count(SlotState::InSync)),
        ("syncing", count(SlotState::Syncing)),
        ("learner", count(SlotState::Learner)),
        ("unreachable", unreachable.len()),
    ]
}

/// The process's resident memory in bytes, or 0 if the system does not report it.
fn resident_bytes() -> u64 {
    let status = daemon::procfs::Status::read("self");
    status.ok().and_then(|status| status.bytes("VmRSS")).unwrap_or(0)
}
