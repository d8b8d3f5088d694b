//! Which address a search dials next, if any. `spec/search.txt` has the cases on which all three clients agree.

use wire::Endpoint;

use super::Search;
use crate::core::clock::after;
use crate::core::pace::REJECTIONS_MAX;
use crate::core::pool::{Pool, Progress, SocketId, Spare};

/// The member that the latest rejection has named as the primary.
#[derive(Debug)]
pub(super) struct Lead {
    pub(super) member: Option<u64>,
    pub(super) endpoint: Option<Endpoint>,
    /// The connection of that rejection.
    pub(super) source: SocketId,
}

impl Pool {
    /// The connections on which the search still counts. One that does not answer may have been dropped behind a proxy.
    /// One that keeps rejecting may lead to an isolated member, and its address to another host by now.
    pub(super) fn live_spares(&self, now_ns: u64) -> impl Iterator<Item = &Spare> {
        let patience = self.pace.patience();
        self.spares.iter().filter(move |spare| {
            let has_expired = spare.call.is_some_and(|(_, sent_ns)| now_ns >= after(sent_ns, patience));
            !has_expired && spare.progress.rejections < REJECTIONS_MAX
        })
    }
}

impl Search {
    /// Adds what the last view says about a lead.
    pub(super) fn complete(&self, pool: &Pool, lead: Lead) -> Lead {
        let listed = pool.addresses.members.iter().find(|listed| match &lead.endpoint {
            Some(endpoint) => listed.address.as_ref() == Some(endpoint),
            None => Some(listed.id) == lead.member,
        });
        let Some(listed) = listed else { return lead };
        let endpoint = match &self.left {
            // The client may be unable to reach the address that the members use.
            Some(left) if left.member == listed.id && listed.address.is_some() => Some(left.endpoint.clone()),
            _ => listed.address.clone(),
        };
        Lead { member: Some(listed.id), endpoint, ..lead }
    }

    /// Whether a live connection or a dial leads to the member that is said to be the primary.
    pub(super) fn has_way_to_lead(&self, pool: &Pool, now_ns: u64) -> bool {
        let Some(lead) = &self.lead else { return false };
        let mut peers = self.live_left().into_iter().chain(pool.live_spares(now_ns).map(|spare| &spare.peer));
        if peers.any(|peer| Some(peer.member) == lead.member) {
            return true;
        }

        let Some(endpoint) = &lead.endpoint else { return false };
        let is_current = self.live_left().is_some_and(|left| left.endpoint == *endpoint);
        // A member that names its own address means another host.
        let is_spare = pool.live_spares(now_ns).any(|it| it.socket != lead.source && it.endpoints.contains(endpoint));
        is_current || is_spare || pool.dials_of(endpoint).next().is_some()
    }

    /// The address to dial, or `None` if none is left in this round.
    pub(super) fn next_address(&self, pool: &Pool, now_ns: u64) -> Option<Endpoint> {
        let named = self.lead.as_ref().and_then(|lead| lead.endpoint.clone());
        let known = match &self.left {
            Some(left) => pool.addresses.after(left),
            None => pool.addresses.all(),
        };
        let mut candidates = named.into_iter().chain(known);
        candidates.find(|endpoint| !self.dialled.contains(endpoint) && !self.is_covered(pool, now_ns, endpoint))
    }

    /// Whether a dial of this address would add nothing to the connections and dials that exist.
    fn is_covered(&self, pool: &Pool, now_ns: u64, endpoint: &Endpoint) -> bool {
        // A load balancer may have led the running dial to a member that hangs.
        if pool.dials_of(endpoint).next().is_some() {
            return !pool.addresses.may_be_shared(endpoint);
        }
        // Only a forwarded connection reaches a primary without an address.
        if self.lead.as_ref().is_some_and(|lead| lead.endpoint.is_none()) {
            return false;
        }
        if self.live_left().is_some_and(|left| left.endpoint == *endpoint) {
            return true;
        }

        // After a rejection, the same address may still lead to a member that the client lacks. So may a load balancer
        // that has chosen a backup before the search, because that backup may hang.
        let is_shared = pool.addresses.may_be_shared(endpoint);
        let may_succeed = |it: &Progress| it.rejections == 0 && (it.is_dialled || !is_shared);
        let offers_no_other = pool.addresses.is_reported(endpoint) || self.reaches_all_successors(pool, now_ns);
        let mut spares = pool.live_spares(now_ns).filter(|spare| spare.endpoints.contains(endpoint));
        spares.any(|spare| may_succeed(&spare.progress) || offers_no_other)
    }

    /// Whether each member that can replace the one that was left has a live connection.
    fn reaches_all_successors(&self, pool: &Pool, now_ns: u64) -> bool {
        let Some(left) = &self.left else { return false };
        let members = pool.addresses.members.iter();
        let mut successors = members.filter(|member| member.can_be_primary && member.id != left.member).peekable();
        successors.peek().is_some()
            && successors.all(|member| pool.live_spares(now_ns).any(|spare| spare.peer.member == member.id))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::core::addresses::{Addresses, Member, Peer};
    use crate::core::pool::Call;

    /// A call that was sent at time 0 has expired by now.
    const NOW_NS: u64 = 60_000_000_000;

    fn address(word: &str) -> Option<Endpoint> {
        (word != "-").then(|| Endpoint::Tcp(format!("{word}:1")))
    }

    fn addresses(words: &[&str]) -> Vec<Endpoint> {
        words.iter().filter_map(|word| address(word)).collect()
    }

    fn peer(id: &str, word: &str) -> Peer {
        Peer { endpoint: address(word).expect("an address"), member: id.parse().expect("an id"), revision: 11 }
    }

    #[test]
    fn l32_the_dials_are_those_of_the_shared_cases() {
        let cases: Vec<&str> = include_str!("../../../../spec/search.txt").split("\ncase ").skip(1).collect();
        assert!(!cases.is_empty());
        cases.into_iter().for_each(check);
    }

    fn check(case: &str) {
        let rows = case.lines().filter(|row| !row.is_empty() && !row.starts_with('#'));
        let mut rows = rows.map(|row| row.split_whitespace().collect::<Vec<_>>());
        let head = rows.next().expect("a name");
        let mut pool = Pool::new(Addresses::new(addresses(&head[1..])).expect("an address"));
        let mut search = Search::begin(&mut pool, NOW_NS, None);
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
                    (search.left, search.is_left_live) = (Some(peer(id, word)), state == "late")
                }
                ["spare", id, word, state] => {
                    pool.add(socket, peer(id, word));
                    let spare = pool.spare(socket).expect("it was added");
                    spare.progress.is_dialled = state != "kept";
                    match state {
                        "waiting" | "kept" => spare.call = Some((Call::Greeting, NOW_NS)),
                        "expired" => spare.call = Some((Call::Greeting, 0)),
                        "rejected" => spare.progress.rejections = 1,
                        "exhausted" => spare.progress.rejections = 32,
                        _ => panic!("{}: {row:?}", head[0]),
                    }
                }
                ["running", word] => {
                    pool.dial(NOW_NS, address(word).expect("an address"), Vec::new(), Duration::ZERO);
                }
                ["lead", id, word] => {
                    let lead = Lead { member: id.parse().ok(), endpoint: address(word), source: socket };
                    search.lead = Some(search.complete(&pool, lead));
                }
                ["dials", ref expected @ ..] => {
                    while !search.has_way_to_lead(&pool, NOW_NS)
                        && let Some(endpoint) = search.next_address(&pool, NOW_NS)
                    {
                        search.dialled.push(endpoint);
                    }
                    assert_eq!(std::mem::take(&mut search.dialled), addresses(expected), "{}", head[0]);
                }
                ["greets", yes] => assert_eq!(search.greetings_resume_ns(&pool) <= NOW_NS, yes == "1", "{}", head[0]),
                _ => panic!("{}: {row:?}", head[0]),
            }
        }
    }
}
