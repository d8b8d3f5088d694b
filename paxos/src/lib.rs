//! Paxos for a chain of decrees, without I/O.
//!
//! # Purpose
//!
//! A cluster agrees on a chain of *decrees*, such as the views of a replicated service. Instance k
//! decides decree k. Decree k-1 names the acceptors of instance k, the *incarnation* of each
//! acceptor's store, and the size of a quorum. So every decree can change the membership. A node
//! that lost its store does not take part until a decree lists its new incarnation.
//!
//! A [`Node`] has no clock, thread, file or socket. It takes a message, a proposal or a request to
//! send again. It returns [`Effects`]: store this state, then send these messages, then act on
//! these decrees. The caller calls [`Node::retransmit`] while an attempt runs. If
//! [`Node::refused_by`] returns a higher ballot, the caller waits for a random time and proposes
//! again.
//!
//! # Algorithm
//!
//! The algorithm is that of L. Lamport, *Paxos Made Simple* (2001), sections 2.2 to 2.4.
//! `tests/rules.rs` has a test for each rule.
//!
//! Phase 1, promises:
//! - A proposer takes a [`Ballot`] higher than all that it has seen. It promises the ballot to
//!   itself and stores the promise before it sends a Prepare.
//! - An acceptor promises a ballot unless it has promised a higher one. The promise contains its
//!   latest vote. If it has promised a higher ballot, it refuses and names that ballot.
//!
//! Phase 2, votes:
//! - When a quorum has promised, the proposer chooses a value. It takes the value of the vote with
//!   the highest ballot in these promises. If there is no vote, it takes its own value.
//! - It stores the value before it sends an Accept. So a ballot has only one value.
//! - An acceptor votes for the value unless it has promised a higher ballot. A vote is also a
//!   promise.
//! - Acceptors store promises and votes before they answer.
//!
//! Round 0:
//! - At most one node owns round 0 of an instance. The previous decree names it
//!   ([`Decree::round_zero_owner`]), and lists its incarnation.
//! - The owner skips phase 1, because no lower ballot exists. It uses round 0 only while it has
//!   promised nothing in this instance, so that ballot has only one value, too.
//! - Each other attempt has a round of at least 1.
//!
//! Decision:
//! - A value is decided when a quorum has voted for it in one ballot.
//! - The proposer then informs the acceptors of this instance and of the next one. A node may learn
//!   a decree from any other node.
//!
//! Chain:
//! - A node takes part only in instance `last + 1`, and only if `last` lists its incarnation.
//! - It answers a message of an older instance with its last decree only, because it has dropped
//!   its votes of that instance. It answers a message of a later instance with Fetch.
//! - It ignores messages with another parent hash, and promises and votes of unlisted incarnations.
//!
//! A proposer can abandon an attempt, but the value can still be decided. Do not rely on the
//! failure of an attempt before the instance is decided.
//!
//! # Safety
//!
//! **Claim:** each instance decides at most one decree.
//!
//! 1. All nodes in instance k agree on decree k-1, by induction. So they agree on the acceptors and
//!    the quorum.
//! 2. Any two quorums have a common acceptor with the same incarnation. Nodes check this before
//!    each vote.
//! 3. Assume that a quorum voted for v in ballot b. Let c be the lowest ballot above b with another
//!    value. Round 0 has only one ballot, so c has a later round, and a quorum has promised it.
//! 4. The quorum that promised c has a common acceptor with the quorum that voted for v. That
//!    acceptor voted in b before it promised c, because after the promise it refuses b.
//! 5. So the proposer of c got a vote from ballot b or a later one. The latest such vote is for v,
//!    because all ballots from b to below c have the value v.
//! 6. So the proposer of c chose v. This contradicts step 3.
//!
//! A node that loses its store also loses its incarnation, so no quorum counts what it forgot. A
//! node that drops the votes of an instance knows the decree of that instance or of a later one,
//! and answers with that.
//!
//! # Limits
//!
//! - Nodes can stop, lose messages and lose their store, but they must not lie. A checksum must
//!   detect damaged messages, and the connection must prove the [`Sender`].
//! - Progress is not guaranteed if proposers keep interrupting each other. The caller spaces the
//!   attempts.
//! - A node keeps only the last decree. A node that was away skips the decrees in between.
//! - Only the proposer learns the votes. If it stops, the next attempt finds the result.
//! - A decree has at most [`MAX_ACCEPTORS`] acceptors, and rounds go up to [`MAX_ROUND`]. The
//!   64-bit hashes detect differences, but not forgery.
#![forbid(unsafe_code)]

mod acceptor;
mod ballot;
mod decree;
mod message;
mod node;
mod proposer;

pub use acceptor::Durable;
pub use ballot::{Ballot, MAX_ROUND, NodeId, Sender};
pub use decree::{Decree, MAX_ACCEPTORS};
pub use message::{Effects, Message, Vote};
pub use node::{Node, ProposeError};
