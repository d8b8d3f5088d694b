//! How and when a member of the [model](crate::cluster) responds. The delays match those in `lock-server`'s
//! `next_primary.rs`.

use std::time::Duration;

use lock_protocol::{
    Command, FencingToken, KeepAlive, Load, LockServiceRequest as Request, LockServiceResponse as Response,
    MemberStatus, Opened, Outcome, Refusal, Renewed, RenewedSessions, RenewedWaits, Role, SessionId, Submission,
    ViewMember, ViewSummary, tick_interval,
};

use crate::address::{Address, Site};
use crate::cluster::{Cluster, HostId};
use crate::scenario::Scenario;

/// The cluster id sent in every welcome message.
pub(crate) const CLUSTER: u128 = 7;
/// How long a backup holds an attach request, in case a new view is about to start.
const NEXT_VIEW_WAIT: Duration = Duration::from_millis(100);
/// The longest that a member without a primary holds an attach request.
const ATTACH_WAIT_MAX: Duration = Duration::from_secs(3);

/// A member, as seen by the client on one connection.
pub(crate) struct Member<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) cluster: &'a Cluster,
    pub(crate) site: Site,
    pub(crate) host: HostId,
    pub(crate) session: SessionId,
}

impl Member<'_> {
    /// When the member will answer a call that arrived at the given time, unless the cluster changes first.
    pub(crate) fn answer_time(&self, request: &Request, arrived: Duration, now: Duration) -> Option<Duration> {
        let host = &self.cluster.hosts[self.host];
        let lease = self.scenario.lease;
        match request {
            Request::Status {} => Some(arrived),
            Request::Attach { .. } if !host.has_primary(now) => Some(arrived + ATTACH_WAIT_MAX.min(lease / 5)),
            Request::Attach { .. } if host.view.primary != self.host => Some(arrived + NEXT_VIEW_WAIT),
            Request::Attach { .. } => Some(arrived),
            _ if self.refusal(now).is_some() => Some(arrived),
            // A primary that cannot commit has not noticed yet.
            _ if self.cluster.active_primary() != Some(self.host) => None,
            Request::FetchMail { .. } => None,
            Request::RenewWaits { .. } => {
                let tick = tick_interval(lease);
                Some(tick * (arrived.as_nanos() / tick.as_nanos() + 1) as u32)
            }
            _ => Some(arrived),
        }
    }

    pub(crate) fn answer(&self, request: Request, now: Duration) -> Response {
        let serves = self.refusal(now).map_or(Ok(()), Err);
        let opened = Opened { session: self.session, lease_ms: self.scenario.lease.as_millis() as u64 };
        match request {
            Request::Status {} => Response::Status(self.status(now)),
            Request::Open { .. } => Response::Open(serves.map(|()| opened)),
            Request::OpenWith { .. } => Response::OpenWith(serves.map(|()| opened)),
            Request::Attach { proofs } => Response::Attach(serves.map(|()| vec![true; proofs.len()])),
            Request::RenewWaits { renew } => Response::RenewWaits(serves.map(|()| self.renewed(&renew))),
            Request::Submit { submission } => Response::Submit(serves.map(|()| outcomes(&submission))),
            Request::FetchMail { .. } => Response::FetchMail(serves.map(|()| Default::default())),
            Request::Close { .. } => Response::Close(serves),
            other => panic!("a holder has no reason to call {other:?}"),
        }
    }

    fn refusal(&self, now: Duration) -> Option<Refusal> {
        let host = &self.cluster.hosts[self.host];
        if !host.has_primary(now) {
            Some(Refusal::ViewChanging)
        } else if host.view.primary != self.host {
            Some(Refusal::NotPrimary { hint: self.shown_address(host.view.primary) })
        } else {
            None
        }
    }

    /// The forwarding port hides all addresses.
    fn shown_address(&self, host: HostId) -> Option<String> {
        let address = Address::Host(self.cluster.hosts[host].address);
        (!self.scenario.route.has_proxy()).then(|| self.site.format_address(address))
    }

    fn status(&self, now: Duration) -> MemberStatus {
        let hosts = &self.cluster.hosts;
        let view = &hosts[self.host].view;
        let role = |host| if host == view.primary { Role::Primary } else { Role::Backup };
        let members = view.hosts.iter().map(|&host| ViewMember {
            id: hosts[host].member,
            address: self.shown_address(host).unwrap_or_default(),
            role: role(host),
        });
        let summary = ViewSummary {
            id: view.number,
            primary: hosts[view.primary].member,
            in_sync: (1..=self.scenario.members).collect(),
            members: members.collect(),
        };
        MemberStatus {
            id: hosts[self.host].member,
            cluster: CLUSTER,
            role: role(self.host),
            serving: hosts[self.host].has_primary(now),
            waits_for: None,
            view: Some(summary),
            applied_op: 0,
            commit_op: 0,
            last_op: 0,
            state_hash: String::new(),
            durability: String::new(),
            pid: 0,
        }
    }

    fn renewed(&self, keep_alives: &[KeepAlive]) -> RenewedWaits {
        let answer = |it: &KeepAlive| (it.session, Ok(Renewed { stamp: it.stamp, notices: Vec::new(), more: false }));
        let load = Load { spread_ms: self.scenario.spread.as_millis() as u32, is_crowded: false };
        let renewed = RenewedSessions { answers: keep_alives.iter().map(answer).collect(), load };
        RenewedWaits { renewed, versions: vec![None; keep_alives.len()] }
    }
}

/// Each holder uses its own locks, so every acquire succeeds.
fn outcomes(submission: &Submission) -> Vec<Outcome> {
    let outcomes = submission.requests.iter().map(|request| match request.command {
        Command::Acquire { .. } => {
            Outcome::Granted { token: FencingToken(100 + request.number.0), others_waiting: false }
        }
        _ => Outcome::Released { requeued: None },
    });
    outcomes.collect()
}
