//! Paxos for a chain of decrees, without I/O.
//!
//! # Purpose
//!
//! A cluster agrees on a chain of *decrees*, such as the views of a replicated service. Instance k decides decree k.
//! Decree k-1 specifies the acceptors of instance k, the *incarnation* of each acceptor's store, and the quorum size,
//! so every decree can change the membership. A node that has lost its store does not take part until a decree lists
//! its new incarnation.
//!
//! A [`Node`] has no clock, thread, file or socket. It takes a message, a proposal or a request to retransmit, and
//! returns [`Effects`]: store this state, then send these messages, then act on these decrees. The caller calls
//! [`Node::retransmit`] while an attempt is in progress. If [`Node::refused_by`] returns a higher ballot, the caller
//! waits for a random time and proposes again.
//!
//! # Algorithm
//!
//! The algorithm is that of L. Lamport, *Paxos Made Simple* (2001), sections 2.2 to 2.4.
//! `tests/rules.rs` has a test for each rule.
//!
//! Phase 1, promises:
//! - A proposer picks a [`Ballot`] higher than any it has seen. It promises the ballot to itself and stores the promise
//!   before it sends a Prepare.
//! - An acceptor promises a ballot, and includes its latest vote, unless it has promised a higher one. In that case, it
//!   refuses and reports the higher ballot.
//!
//! Phase 2, votes:
//! - Once a quorum has promised, the proposer chooses a value: that of the highest-ballot vote in these promises, or
//!   its own if there is no vote.
//! - It stores the value before it sends an Accept, so a ballot has only one value.
//! - An acceptor votes for the value unless it has promised a higher ballot. A vote is also a
//!   promise.
//! - Acceptors store promises and votes before they answer.
//!
//! Round 0:
//! - At most one node owns round 0 of an instance. The previous decree designates it ([`Decree::round_zero_owner`]) and
//!   lists its incarnation.
//! - The owner skips phase 1, because no lower ballot exists. It uses round 0 only while it has
//!   promised nothing in this instance, so that ballot has only one value, too.
//! - Every other attempt has a round of at least 1.
//!
//! Decision:
//! - A value is decided when a quorum has voted for it in one ballot.
//! - The proposer then informs the acceptors of this instance and of the next one. A node may learn
//!   a decree from any other node.
//!
//! Chain:
//! - A node takes part only in instance `last + 1`, and only if `last` lists its incarnation.
//! - It answers a message for an older instance only with its last decree, because it has dropped its votes for that
//!   instance. It answers a message for a later instance with Fetch.
//! - It ignores messages with a different parent hash, and promises and votes from unlisted incarnations.
//!
//! A proposer can abandon an attempt, but its value may still be decided. Do not assume that an attempt has failed
//! until the instance is decided.
//!
//! # Safety
//!
//! **Claim:** each instance decides at most one decree.
//!
//! 1. By induction, all nodes in instance k agree on decree k-1, and therefore on the acceptors and the quorum.
//! 2. Any two quorums have a common acceptor with the same incarnation. Nodes check this before
//!    each vote.
//! 3. Assume that a quorum voted for v in ballot b. Let c be the lowest ballot above b with another
//!    value. Round 0 has only one ballot, so c has a later round, and a quorum has promised it.
//! 4. The quorum that promised c has a common acceptor with the quorum that voted for v. That
//!    acceptor voted in b before it promised c, because after the promise it refuses b.
//! 5. So the proposer of c received a vote from ballot b or a later one. The latest such vote is for v, because all
//!    ballots from b to below c have the value v.
//! 6. So the proposer of c chose v. This contradicts step 3.
//!
//! A node that loses its store also loses its incarnation, so no quorum counts on what it forgot. A node that drops its
//! votes for an instance knows the decree of that instance or a later one, and answers with that.
//!
//! # Limits
//!
//! - Nodes may stop, lose messages and lose their store, but they must not lie. A checksum must detect corrupted
//!   messages, and the connection must authenticate the [`Sender`].
//! - Progress is not guaranteed if proposers keep interrupting each other. It is up to the caller to space out
//!   attempts.
//! - A node keeps only the last decree, so one that was offline skips the decrees in between.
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
