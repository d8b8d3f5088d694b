//! Decrees: the values of the chain.
//!
//! A decree contains everything that the next instance needs: its number, its acceptors and the quorum size. Two nodes
//! that agree on a decree therefore also agree on who decides the next one. Before voting for a value, a node checks
//! that the value follows the last decree and that any two of its quorums overlap.

use crate::ballot::NodeId;
use std::collections::BTreeSet;
use std::fmt;

/// Maximum number of acceptors in a decree. It bounds each broadcast and each set of replies.
pub const MAX_ACCEPTORS: usize = 64;

/// The value that an instance decides. The decree of instance k-1 lists the acceptors of instance k.
pub trait Decree: Clone + Eq + fmt::Debug {
    /// Number of the instance that decides this value.
    fn number(&self) -> u64;
    /// Hash of this decree and of its parent's hash. Equal decrees have equal hashes.
    fn hash(&self) -> u64;
    /// Hash of the previous decree.
    fn parent_hash(&self) -> u64;
    /// The acceptors of the next instance. Each node occurs once, with the incarnation of its
    /// store.
    fn acceptors(&self) -> Vec<(NodeId, u128)>;
    /// Number of acceptors that decide the next instance: more than half of them.
    fn quorum(&self) -> usize;
    /// The acceptor that may skip phase 1 in its first attempt at the next instance. Equal decrees must return the same
    /// one, even across versions of an application. `None` is always safe.
    fn round_zero_owner(&self) -> Option<NodeId> {
        None
    }
    /// Whether this value may follow `previous`. Acceptors reject values that may not.
    ///
    /// # Errors
    /// Returns the rule that was violated, for the proposer.
    fn may_follow(&self, previous: &Self) -> Result<(), String>;
}

/// Whether a node may vote for `value` as the decree after `last`.
pub(crate) fn check_successor<V: Decree>(last: &V, value: &V) -> Result<(), String> {
    if last.number().checked_add(1) != Some(value.number()) || value.number() == u64::MAX {
        return Err(format!("it is decree {}, but the last one is {}", value.number(), last.number()));
    }
    if value.parent_hash() != last.hash() {
        return Err(format!("its parent is {:#x}, but the last decree is {:#x}", value.parent_hash(), last.hash()));
    }
    check_quorums(value)?;
    value.may_follow(last)
}

/// Any two quorums of the next instance must overlap, or it could decide twice. There must also be
/// enough acceptors for a quorum.
fn check_quorums<V: Decree>(value: &V) -> Result<(), String> {
    let acceptors = value.acceptors();
    let nodes: BTreeSet<NodeId> = acceptors.iter().map(|&(node, _)| node).collect();
    let quorum = value.quorum();
    if acceptors.len() > MAX_ACCEPTORS {
        return Err(format!("it lists {} acceptors, but the limit is {MAX_ACCEPTORS}", acceptors.len()));
    }
    if nodes.len() != acceptors.len() {
        return Err("it lists an acceptor twice".to_owned());
    }
    if quorum > nodes.len() || quorum <= nodes.len() / 2 {
        return Err(format!("quorums of {quorum} of {} acceptors do not overlap or do not exist", nodes.len()));
    }
    Ok(())
}
