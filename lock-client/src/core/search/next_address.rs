//! Chooses the address that a search dials next, if any. `spec/search.txt` contains the cases on which all three
//! clients agree.

use wire::Endpoint;

use super::Search;
use crate::core::addresses::Peer;
use crate::core::clock::after;
use crate::core::pool::{Pool, Progress, SocketId, Spare};

/// The member that the latest rejection reported as the primary.
#[derive(Debug)]
pub(super) struct PrimaryHint {
    pub(super) member: Option<u64>,
    pub(super) endpoint: Option<Endpoint>,
    /// The connection on which that rejection arrived.
    pub(super) source: SocketId,
}

impl Search {
    /// Adds what the last view says about a lead.
    pub(super) fn complete_hint(&self, pool: &Pool, lead: PrimaryHint) -> PrimaryHint {
        let listed = pool.addresses.members.iter().find(|listed| match &lead.endpoint {
            Some(endpoint) => listed.address.as_ref() == Some(endpoint),
            None => Some(listed.id) == lead.member,
        });
        let Some(listed) = listed else { return lead };
        let endpoint = match &self.old_peer {
            // The client may be unable to reach the address that the members use.
            Some(left) if left.member == listed.id && listed.address.is_some() => Some(left.endpoint.clone()),
            _ => listed.address.clone(),
        };
        PrimaryHint { member: Some(listed.id), endpoint, ..lead }
    }

    /// Whether the cluster has reported this address.
    pub(super) fn is_own_address(&self, pool: &Pool, endpoint: &Endpoint) -> bool {
        let is_named = self.primary_hint.as_ref().is_some_and(|lead| lead.endpoint.as_ref() == Some(endpoint));
        is_named || pool.addresses.is_reported(endpoint)
    }

    /// Whether the address may lead to a different member each time. A client that has seen the members' addresses does
    /// not use the forwarding port, so its other addresses are only aliases.
    pub(super) fn may_be_balancer(&self, pool: &Pool, endpoint: &Endpoint) -> bool {
        if self.is_own_address(pool, endpoint) {
            return false;
        }
        // If there are several addresses, they are usually the members' own, and redialling each would add to a rush of
        // new clients.
        if pool.addresses.members.is_empty() {
            return pool.addresses.configured.len() == 1;
        }
        pool.addresses.reported().next().is_none()
    }

    /// The fixed time after which neither this connection nor a primary that it reported postpones a dial.
    pub(super) fn trusted_until_ns(&self, pool: &Pool, spare: &Spare) -> u64 {
        match spare.progress.opened_ns {
            None => self.backstop_ns,
            Some(opened_ns) if opened_ns < self.lease_end_ns => after(opened_ns, pool.pace.dial_postponement()),
            // No lease is at risk, so an overloaded primary gets more time.
            Some(opened_ns) => after(opened_ns, pool.pace.welcome_timeout() + pool.pace.spread()),
        }
    }

    /// The spare connections that postpone dials. The others still get greetings.
    fn postponing_spares<'a>(&self, pool: &'a Pool, now_ns: u64) -> impl Iterator<Item = &'a Spare> {
        let trusted = pool.spares.iter().filter(move |spare| now_ns < self.trusted_until_ns(pool, spare));
        trusted.filter(|spare| !self.may_be_balancer(pool, &spare.peer.endpoint) || self.is_worth_waiting_for(spare))
    }

    /// Whether a connection through a possible load balancer is a better bet than the next dial, which may reach any
    /// member.
    fn is_worth_waiting_for(&self, spare: &Spare) -> bool {
        let presumed_primaries =
            [self.primary_hint.as_ref().and_then(|lead| lead.member), self.late_peer().map(|left| left.member)];
        if presumed_primaries.contains(&Some(spare.peer.member)) {
            return true;
        }
        // A member that is cut off holds each greeting for seconds, so a lease allows only one such wait.
        let Progress { opened_ns, rejections, .. } = spare.progress;
        rejections == 0 && opened_ns.is_none_or(|opened_ns| opened_ns >= self.lease_end_ns)
    }

    /// Whether a dial, or a connection that postpones dials, leads to the member that is said to be the primary.
    pub(super) fn has_route_to_hinted_primary(&self, pool: &Pool, now_ns: u64) -> bool {
        let Some(lead) = &self.primary_hint else { return false };
        // The current connection needs no backstop, because it goes silent unless its member keeps responding.
        let is_lead = |late: &Peer| Some(late.member) == lead.member || Some(&late.endpoint) == lead.endpoint.as_ref();
        if self.late_peer().is_some_and(is_lead) {
            return true;
        }
        let source = pool.spares.iter().find(|spare| spare.socket == lead.source);
        if source.is_some_and(|source| now_ns >= self.trusted_until_ns(pool, source)) {
            return false;
        }
        if self.postponing_spares(pool, now_ns).any(|spare| Some(spare.peer.member) == lead.member) {
            return true;
        }

        let Some(endpoint) = &lead.endpoint else { return false };
        // A member that reports its own address is referring to another host.
        let mut spares = self.postponing_spares(pool, now_ns);
        let is_spare = spares.any(|spare| spare.socket != lead.source && spare.endpoints.contains(endpoint));
        is_spare || pool.dials_of(endpoint).next().is_some()
    }

    /// The address to dial, or `None` if none is left in this round.
    pub(super) fn next_address(&self, pool: &Pool, now_ns: u64) -> Option<Endpoint> {
        let named = self.primary_hint.as_ref().and_then(|lead| lead.endpoint.clone());
        let known = match &self.old_peer {
            Some(left) => pool.addresses.failover_order(left),
            None => pool.addresses.all(),
        };
        let mut candidates = named.into_iter().chain(known);
        candidates.find(|endpoint| !self.dialled.contains(endpoint) && !self.is_covered(pool, now_ns, endpoint))
    }

    /// Whether a dial or a connection postpones the next dial to this address.
    fn is_covered(&self, pool: &Pool, now_ns: u64, endpoint: &Endpoint) -> bool {
        // A load balancer may have routed the running dial to a hung member.
        if pool.dials_of(endpoint).next().is_some() && !self.may_be_balancer(pool, endpoint) {
            return true;
        }
        // Only a forwarded connection can reach a primary that has no address.
        let hidden = self.primary_hint.as_ref().filter(|lead| lead.endpoint.is_none()).and_then(|lead| lead.member);
        let may_serve = |peer: &Peer| hidden.is_none_or(|hidden| hidden == peer.member);

        let is_current = self.late_peer().is_some_and(|left| left.endpoint == *endpoint && may_serve(left));
        let mut spares = self.postponing_spares(pool, now_ns);
        is_current || spares.any(|spare| spare.endpoints.contains(endpoint) && may_serve(&spare.peer))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::core::addresses::{Addresses, Member};
    use crate::core::search::OldConnectionState;

    /// A connection that was opened at time 0 has expired by now.
    const NOW_NS: u64 = 60_000_000_000;

    fn address(word: &str) -> Option<Endpoint> {
        (word != "-").then(|| Endpoint::Tcp(format!("{word}:1")))
    }

    fn addresses(words: &[&str]) -> Vec<Endpoint> {
        words.iter().filter_map(|word| address(word)).collect()
    }

    fn peer(id: &str, word: &str) -> Peer {
        Peer { endpoint: address(word).expect("an address"), member: id.parse().expect("an id"), allows_spares: false }
    }

    #[test]
    fn l32_dials_match_the_shared_cases() {
        let cases: Vec<&str> = include_str!("../../../../spec/search.txt").split("\ncase ").skip(1).collect();
        assert!(!cases.is_empty());
        for case in cases {
            check(case);
        }
    }

    fn check(case: &str) {
        let rows = case.lines().filter(|row| !row.is_empty() && !row.starts_with('#'));
        let mut rows = rows.map(|row| row.split_whitespace().collect::<Vec<_>>());
        let head = rows.next().expect("a name");
        let mut pool = Pool::new(Addresses::new(addresses(&head[1..])).expect("an address"));
        let mut search = Search::begin(&mut pool, NOW_NS, NOW_NS, None);
        search.lease_end_ns = u64::MAX;
        for row in rows {
            let socket = pool.new_socket();
            match row[..] {
                ["member", id, word, yes] => pool.addresses.members.push(Member {
                    id: id.parse().expect("an id"),
                    address: address(word),
                    is_witness: false,
                    can_be_primary: yes == "1",
                }),
                ["left", id, word, state] => {
                    search.old_peer = Some(peer(id, word));
                    search.old_connection_state =
                        if state == "late" { OldConnectionState::Late } else { OldConnectionState::Gone };
                }
                ["unleased"] => search.lease_end_ns = 0,
                ["backstop"] => search.backstop_ns = 0,
                ["spare", id, word, age, has_rejected] => {
                    pool.add(socket, peer(id, word));
                    let spare = pool.spare(socket).expect("it was added");
                    spare.progress.rejections = u32::from(has_rejected == "1");
                    spare.progress.opened_ns = match age {
                        "old" => None,
                        "new" => Some(NOW_NS),
                        "expired" => Some(0),
                        _ => panic!("{}: {row:?}", head[0]),
                    };
                }
                ["running", word] => {
                    pool.dial(NOW_NS, address(word).expect("an address"), Vec::new(), Duration::ZERO);
                }
                ["lead", id, word] => {
                    let lead = PrimaryHint { member: id.parse().ok(), endpoint: address(word), source: socket };
                    search.primary_hint = Some(search.complete_hint(&pool, lead));
                }
                ["dials", ref expected @ ..] => {
                    while !search.has_route_to_hinted_primary(&pool, NOW_NS)
                        && let Some(endpoint) = search.next_address(&pool, NOW_NS)
                    {
                        search.dialled.push(endpoint);
                    }
                    assert_eq!(std::mem::take(&mut search.dialled), addresses(expected), "{}", head[0]);
                }
                _ => panic!("{}: {row:?}", head[0]),
            }
        }
    }
}
