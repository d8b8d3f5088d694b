//! Decides how a new cluster is created from what remains of the old one.
//!
//! `plan.rs` turns the sources, the configuration and the members' answers into a plan or a refusal. `sources.rs`
//! chooses the state, `tokens.rs` the first fencing token, and `members.rs` the members. `other_clusters.rs` interprets
//! the answers. `shell/program/restore` reads the sources, carries out the plan and describes it.
//!
//! # The rules against two clusters
//!
//! A restore ends all sessions, which frees every unreserved lock. This must never give a lock a second holder.
//!
//! 1. **A restore creates one member, under a new cluster id**, so no old member can join it with its data.
//! 2. **The new cluster waits out the old one's longest lease before it opens a session.** A client relies on its locks
//!    until its lease expires by its own clock. The wait is measured in service time, which never runs faster than real
//!    time. A later restore from the new cluster's data keeps the remaining wait (`machine/restored.rs`).
//! 3. **The wait is paused while the old cluster or a second restore could have a majority** (`members.rs`). No member
//!    can be added in the meantime, because a new voter does not take a host away from the old cluster. The operator
//!    can only override this by declaring that the old data will never be started again, with `--no-add-members`, or
//!    with `--data-destroyed` for a removal or replacement. `lock_client::change_members` checks the latter, because
//!    the request has no field for it.
//!
//! A cluster is *active* if it is serving and its wait is not paused. Only an active cluster can grant a lock without
//! an operator's intervention. A paused restore may be a mistake, so it must not cost another cluster any data.
//!
//! 4. **A restore is refused while the cluster that it would replace is active at a configured address.** A member
//!    there that rejects clients, for example because its replica thread is stuck, counts as active.
//! 5. **A member with a store does not start while another cluster is active at a configured or stored address**,
//!    unless its own cluster is active too. If the primary of a cluster with the same name confirms this, and the
//!    address is current, the member records the fact and stays stopped until an operator intervenes. Otherwise a
//!    restart of the new cluster would let the old one re-form. The stored addresses count as current unless the
//!    member's own address has changed. A running member never stops because of another cluster. A paused restore only
//!    keeps a member out if their views list different addresses, and leaves no record.
//! 6. **While the wait is paused and an awaited member is running in another cluster, no member is removed or
//!    replaced.** That would lift rule 3 even though the other cluster could have a majority, so no message suggests
//!    it.
//! 7. **A paused restore advises keeping an active cluster. If there is none, all paused restores recommend the one
//!    with the lowest cluster id.** None of them has opened a session, so the others can be wiped without losing a
//!    lock. The id does not show which state is newest.
//! 8. **A paused restore alongside an active cluster neither reads nor changes its lock table for a caller.**
//!    Otherwise, sessionless calls would use a state that no client shares. The rule lapses while the other cluster is
//!    not answering or is changing its view, and does not cover backups or the history.
//!
//! # Limits
//!
//! - Rule 3 does not cover old members that the operator has removed or replaced, or whose addresses differ from the
//!   new cluster's. The later rules depend on an answer within a second. Old members that never reach the new cluster
//!   can therefore still re-form the old one, as can those that are just opening their stores while they are being
//!   removed.
//! - An unrelated cluster with the same name counts as a replacement if it answers at a current address. A starting
//!   member ignores a cluster with a different name, unless that cluster's address is both configured and stored.
//! - A directory with the record from rule 5 is missing the other cluster's changes, so a restore refuses to continue
//!   its cluster until the operator deletes the record. It can still be an additional source for the other cluster.
//! - These rules are frozen: they get bug fixes, but no additions (see `docs/internals/decisions.md`).
//! - A cluster that began at a `--token-floor` above the current time stays above it, so its next restore again needs a
//!   token floor or a source.
//! - Locks that were waiting for the recovery of a dead holder's data are freed like all others. Recover this data
//!   before you use the new cluster.

pub(crate) mod members;
pub(crate) mod other_clusters;
pub(crate) mod plan;
pub(crate) mod sources;
mod tokens;
