//! Decides how a new cluster is created from what remains of the old one.
//!
//! `plan.rs` turns the sources, the configuration and the members' answers into a plan or a refusal. `sources.rs`
//! chooses the state, `tokens.rs` the first fencing token, and `members.rs` the members. `other_clusters.rs` judges the
//! answers. `shell/program/restore` reads the sources, carries the plan out and describes it.
//!
//! # The rules against two clusters
//!
//! A restore ends all sessions, so each unreserved lock is free. No lock may get a second holder through that.
//!
//! 1. **A restore creates one member, under a new cluster id.** So no old member can join it with its data.
//! 2. **The new cluster waits for the longest lease of the old one before it opens a session.** A client relies on its
//!    locks until its lease ends by its own clock. The wait counts service time, which never runs faster than real
//!    time. A later restore from the new cluster's data keeps the rest of the wait (`machine/restored.rs`).
//! 3. **The wait stands still while the old cluster or a second restore can have a majority** (`members.rs`). No member
//!    can be added meanwhile, because a new voter takes no host from the old cluster. The operator can end this only by
//!    stating that the old data never starts again, with `--no-add-members` or with `--data-destroyed` for a removal or
//!    replacement. `lock_client::change_members` checks the latter, because the request has no field for it.
//!
//! A cluster is *active* if it serves and its wait does not stand still. Only an active cluster can grant a lock before
//! an operator acts. A restore that stands still can be a mistake, so it must not cost another cluster any data.
//!
//! 4. **A restore is refused while the cluster that it would replace is active at a configured address.** A member
//!    that refuses clients there, for example because its replica thread is stuck, counts as active.
//! 5. **A member with a store does not start while another cluster is active at a configured or stored address**,
//!    unless its own cluster is active, too. If the primary of a cluster with its name confirms that, and the address
//!    is current, it records it and stays stopped until an operator acts. Otherwise a restart of the new cluster would
//!    let the old one form. The stored addresses are the current ones, unless the member's own address has changed. A
//!    running member never stops for another cluster. A restore that stands still keeps a member out only if their
//!    views list different addresses, and leaves no record.
//! 6. **While the wait stands still and an awaited member runs in another cluster, no member is removed or replaced.**
//!    That would end rule 3 although the other cluster can have a majority. No message advises it.
//! 7. **A restore that stands still advises to keep an active cluster. Without one, all such restores name the one with
//!    the lowest cluster id.** None of them has opened a session, so the others can be emptied without the loss of a
//!    lock. The id does not show which state is the newest.
//! 8. **A restore that stands still beside an active cluster neither reads nor changes its lock table for a caller.**
//!    Calls without a session would otherwise use a state that no client has. The rule lapses while the other cluster
//!    does not answer, or changes its view. It does not cover backups and the history.
//!
//! # Limits
//!
//! - Rule 3 does not cover old members that the operator has removed or replaced, or that have other addresses than
//!   the new cluster. The later rules need an answer within a second. So old members that never reach the new cluster
//!   can still form the old one, and so can those that are just opening their stores during their removal.
//! - An unrelated cluster with the same name counts as a replacement if it answers at a current address. A starting
//!   member ignores a cluster with another name, unless that cluster's address is both configured and stored.
//! - A directory with the record of rule 5 lacks the other cluster's changes, so a restore refuses to continue its
//!   cluster until the operator deletes the record. It can still be a further source for the other cluster.
//! - These rules are frozen: they get bug fixes, but no additions (see `docs/internals/decisions.md`).
//! - A cluster that began at a `--token-floor` above the time stays above it. Its next restore needs a token floor
//!   again, or a source.
//! - Locks that waited for the recovery of a dead holder's data are free like all others. Recover this data before you
//!   use the new cluster.

pub(crate) mod members;
pub(crate) mod other_clusters;
pub(crate) mod plan;
pub(crate) mod sources;
mod tokens;
