//! Waits until the members of a cluster agree on one view and one state.
//!
//! Every wait has a deadline and reports what it saw last. A wait fails immediately on an incorrect state: two views
//! with the same number, two different states after the same op, or an unexpected view.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use lock_client::MemberStatus;
use lock_protocol::{Role, ViewMember, ViewSummary};
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, DEADLINE, OBSERVATION_TIME, POLL};
use super::failure::{Checked, disturbed, wrong};

/// The longest that the members take to process everything a killed member had sent.
const DRAIN_TIME: Duration = Duration::from_millis(200);

/// Expected view.
#[derive(Clone, Debug)]
pub struct ExpectedView {
    view: RangeInclusive<u64>,
    primary: Vec<u64>,
}

/// The view with this number, with one of these members as primary and all members in sync.
pub fn view(number: u64, primary: impl IntoIterator<Item = u64>) -> ExpectedView {
    views(number..=number, primary)
}

/// Like [`view`], with any number in this range.
pub fn views(numbers: RangeInclusive<u64>, primary: impl IntoIterator<Item = u64>) -> ExpectedView {
    ExpectedView { view: numbers, primary: primary.into_iter().collect() }
}

/// The view that the members agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgreedView {
    /// Number of the view.
    pub view: u64,
    /// Its primary.
    pub primary: u64,
}

impl Cluster {
    /// Waits until all listed members are active in some view. On a busy machine, members may suspect each other and
    /// change the view at any time.
    ///
    /// # Errors
    /// Fails if they do not agree in time.
    pub async fn agree_on_any_view(&self) -> Checked<AgreedView> {
        self.agree(&views(1..=u64::MAX, self.listed().iter().copied())).await
    }

    /// Waits until all running members are active in the expected view.
    ///
    /// # Errors
    /// Fails on a different view or primary, on two members with different states, or on a timeout.
    pub async fn agree(&self, expected: &ExpectedView) -> Checked<AgreedView> {
        self.await_agreement(&self.live(), expected, false).await
    }

    /// Like [`Cluster::agree`], for these members only.
    ///
    /// # Errors
    /// See [`Cluster::agree`].
    pub async fn agree_among(&self, members: &[u64], expected: &ExpectedView) -> Checked<AgreedView> {
        self.await_agreement(members, expected, false).await
    }

    /// Waits until all running members are active in the expected view, and all replicas among them have reported the
    /// same state after the same op. That op is at least as recent as any that had been executed when the wait began.
    ///
    /// # Errors
    /// See [`Cluster::agree`].
    pub async fn agree_on_state(&self, expected: &ExpectedView) -> Checked<AgreedView> {
        self.await_agreement(&self.live(), expected, true).await
    }

    /// Waits until a member reports the primary of this view. Returns `None` if a member reports a
    /// later view.
    ///
    /// # Errors
    /// Fails if no member learns of this view.
    pub async fn primary_of(&self, number: u64) -> Checked<Option<u64>> {
        let deadline = Instant::now() + DEADLINE;
        while Instant::now() < deadline {
            let statuses = self.statuses().await;
            let latest = statuses.values().filter_map(|status| status.view.as_ref()).max_by_key(|view| view.id);
            match latest {
                Some(view) if view.id == number => return Ok(Some(view.primary)),
                Some(view) if view.id > number => return Ok(None),
                _ => sleep(POLL).await,
            }
        }
        wrong(format!("within {DEADLINE:?} no member knew view {number}"))
    }

    async fn await_agreement(&self, among: &[u64], expected: &ExpectedView, with_state: bool) -> Checked<AgreedView> {
        let deadline = Instant::now() + DEADLINE;
        let mut states = States::default();
        loop {
            let mut statuses = self.statuses().await;
            states.note(statuses.iter().filter(|(id, _)| !self.is_witness(**id)))?;
            statuses.retain(|id, _| among.contains(id));
            let agreed = self.judge(among.len(), expected, &statuses)?;
            if let Some(agreed) = agreed
                && (!with_state || states.all_agree(&self.replicas(among)))
            {
                return Ok(agreed);
            }
            if Instant::now() > deadline {
                return wrong(format!(
                    "within {DEADLINE:?} the members did not come to {expected:?}: {}",
                    describe_statuses(&statuses)
                ));
            }
            sleep(POLL).await;
        }
    }

    fn replicas(&self, among: &[u64]) -> Vec<u64> {
        among.iter().copied().filter(|id| !self.is_witness(*id)).collect()
    }

    fn is_witness(&self, id: u64) -> bool {
        self.places().get(&id).is_some_and(|place| place.witness)
    }

    fn judge(
        &self,
        count: usize,
        expected: &ExpectedView,
        statuses: &BTreeMap<u64, MemberStatus>,
    ) -> Checked<Option<AgreedView>> {
        let views: Vec<_> = statuses.values().filter_map(|status| status.view.as_ref()).collect();
        if views.iter().any(|view| view.id > *expected.view.end()) {
            return disturbed(format!(
                "an unexpected view above {} was formed: {}",
                expected.view.end(),
                describe_statuses(statuses)
            ));
        }
        let all = statuses.len() == count && views.len() == count;
        let serving = statuses.values().all(|status| status.serving);
        let Some(first) = views.first() else { return Ok(None) };
        if !all || !serving || views.iter().any(|view| view.id != first.id) || !expected.view.contains(&first.id) {
            return Ok(None);
        }
        if views.iter().any(|view| contradicts(view, first)) {
            return wrong(format!("members disagree about view {}: {}", first.id, describe_statuses(statuses)));
        }
        if views.iter().any(|view| view != first) {
            return Ok(None);
        }
        // After a few seconds, the reports list a dead member as unreachable, even though the view has not changed.
        let unreachable = || first.members.iter().filter(|it| it.role == Role::Unreachable).map(|it| it.id);
        if unreachable().any(|id| statuses.contains_key(&id)) {
            return Ok(None);
        }
        let is_last = first.id == *expected.view.end();
        let in_sync: Vec<u64> = self.listed().iter().copied().filter(|id| unreachable().all(|it| it != *id)).collect();
        let primary_fits = expected.primary.contains(&first.primary);
        let all_in_sync = first.in_sync == in_sync;
        if is_last && !(primary_fits && all_in_sync) {
            // An extra view change also ends up here, because the expected number then belongs to a different view.
            let ExpectedView { primary, .. } = expected;
            return disturbed(format!(
                "expected one of {primary:?} as primary and {in_sync:?} in sync: {}",
                describe_statuses(statuses)
            ));
        }
        if !primary_fits || !all_in_sync {
            return Ok(None);
        }
        Ok(Some(AgreedView { view: first.id, primary: first.primary }))
    }

    /// Checks for a while that the view does not change and nothing is committed.
    ///
    /// # Errors
    /// Fails if the view changes or an op is committed.
    pub async fn stands_still(&self) -> Checked<()> {
        // Acknowledgements from the lost members may still be in flight.
        sleep(DRAIN_TIME).await;
        let before = self.await_statuses().await?;
        let until = Instant::now() + OBSERVATION_TIME;
        while Instant::now() < until {
            for (id, now) in self.statuses().await {
                let Some(then) = before.get(&id) else { continue };
                if view_of(&now) != view_of(then) || now.commit_op != then.commit_op {
                    return wrong(format!(
                        "member {id} went from {} to {} without a majority",
                        describe_status(then),
                        describe_status(&now)
                    ));
                }
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Waits until none of these members is the active primary.
    pub(super) async fn await_no_primary_among(&self, members: &[u64]) -> Checked<()> {
        let deadline = Instant::now() + DEADLINE;
        let serves = |it: &MemberStatus| members.contains(&it.id) && it.serving && it.role == Role::Primary;
        while self.await_statuses().await?.values().any(serves) {
            if Instant::now() > deadline {
                return wrong(format!("a primary has served for {DEADLINE:?} without a majority"));
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// The statuses of all running members, once they all respond.
    pub(crate) async fn await_statuses(&self) -> Checked<BTreeMap<u64, MemberStatus>> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let statuses = self.statuses().await;
            if statuses.len() == self.live().len() {
                return Ok(statuses);
            }
            if Instant::now() > deadline {
                return wrong(format!("some members do not answer; these do: {}", describe_statuses(&statuses)));
            }
            sleep(POLL).await;
        }
    }

    /// Checks for a while that the view does not change.
    ///
    /// # Errors
    /// Fails if the view changes.
    pub async fn check_view_unchanged(&self, number: u64) -> Checked<()> {
        let until = Instant::now() + OBSERVATION_TIME;
        while Instant::now() < until {
            let statuses = self.statuses().await;
            if statuses.values().any(|status| view_of(status) != number) {
                return disturbed(format!("view {number} ended without a reason: {}", describe_statuses(&statuses)));
            }
            sleep(POLL).await;
        }
        Ok(())
    }
}

/// Observed states by op and member.
#[derive(Debug, Default)]
struct States {
    seen: BTreeMap<u64, BTreeMap<u64, String>>,
    /// Highest op executed before the wait.
    highest_op_before: Option<u64>,
}

impl States {
    /// Records the replicas' states.
    fn note<'a>(&mut self, statuses: impl Iterator<Item = (&'a u64, &'a MemberStatus)> + Clone) -> Checked<()> {
        let highest = statuses.clone().map(|(_, status)| status.applied_op).max().unwrap_or(0);
        self.highest_op_before.get_or_insert(highest);
        for (id, status) in statuses {
            let hashes = self.seen.entry(status.applied_op).or_default();
            hashes.insert(*id, status.state_hash.clone());
            if hashes.values().any(|hash| *hash != status.state_hash) {
                return wrong(format!("states differ after op {}: {hashes:?}", status.applied_op));
            }
        }
        Ok(())
    }

    fn all_agree(&self, live: &[u64]) -> bool {
        let floor = self.highest_op_before.unwrap_or(0);
        self.seen.range(floor..).any(|(_, hashes)| live.iter().all(|id| hashes.contains_key(id)))
    }
}

/// Whether two summaries differ in anything but reachability, which each member observes for itself.
fn contradicts(one: &ViewSummary, other: &ViewSummary) -> bool {
    let differs = |(one, other): (&ViewMember, &ViewMember)| {
        let has_other_role = one.role != other.role && ![one.role, other.role].contains(&Role::Unreachable);
        (one.id, &one.address) != (other.id, &other.address) || has_other_role
    };
    (one.primary, one.members.len()) != (other.primary, other.members.len())
        || one.members.iter().zip(&other.members).any(differs)
}

fn view_of(status: &MemberStatus) -> u64 {
    status.view.as_ref().map_or(0, |view| view.id)
}

fn describe_status(status: &MemberStatus) -> String {
    let view = status.view.as_ref().map_or("no view".into(), |view| {
        format!("view {} (primary {}, in sync {:?})", view.id, view.primary, view.in_sync)
    });
    format!(
        "{view} as {:?}{}, applied {}, committed {}",
        status.role,
        if status.serving { "" } else { " not serving" },
        status.applied_op,
        status.commit_op
    )
}

fn describe_statuses(statuses: &BTreeMap<u64, MemberStatus>) -> String {
    let lines: Vec<String> =
        statuses.iter().map(|(id, status)| format!("member {id}: {}", describe_status(status))).collect();
    if lines.is_empty() { "no member answers".into() } else { lines.join("; ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_may_differ_only_about_who_is_unreachable() {
        let summary = |primary, role| {
            let members = vec![ViewMember { id: 3, address: "h:3".into(), role }];
            ViewSummary { id: 2, primary, in_sync: Vec::new(), members }
        };
        let usual = summary(1, Role::Backup);
        assert!(!contradicts(&usual, &summary(1, Role::Unreachable)));
        assert!(contradicts(&usual, &summary(1, Role::Syncing)));
        assert!(contradicts(&usual, &summary(2, Role::Backup)));
    }

    /// The states of members 1 and 2, each given as its last executed op and its hash.
    fn states_of(reports: [(u64, &str); 2]) -> Checked<States> {
        let status = |id: u64, (applied_op, hash): (u64, &str)| MemberStatus {
            id,
            cluster: 1,
            role: Role::Backup,
            serving: true,
            waits_for: None,
            view: None,
            applied_op,
            commit_op: applied_op,
            last_op: applied_op,
            state_hash: hash.to_owned(),
            durability: String::new(),
            pid: 0,
        };
        let statuses = BTreeMap::from([(1, status(1, reports[0])), (2, status(2, reports[1]))]);
        let mut states = States::default();
        states.note(statuses.iter())?;
        Ok(states)
    }

    #[test]
    fn a_member_that_diverges_or_stays_behind_is_detected() {
        let converged = states_of([(9, "a"), (9, "a")]).expect("the states are equal");
        assert!(converged.all_agree(&[1, 2]));

        let behind = states_of([(9, "a"), (8, "b")]).expect("the ops differ");
        assert!(!behind.all_agree(&[1, 2]));
        let failure = states_of([(9, "a"), (9, "b")]).expect_err("member 2 has diverged").to_string();
        assert!(failure.contains("states differ after op 9"), "{failure}");
    }
}
