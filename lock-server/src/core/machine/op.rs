//! The ops in the log, and their replies.
//!
//! Both consist of a format byte and one postcard value. A variant's number is its position, and later versions read
//! old logs and snapshots, so the enums are append-only and tests pin their encoding. Input that does not decode
//! completely is rejected, so a member stops at an op that its version only partly understands.
//!
//! The ops from [`Op::RaiseTokens`] on are stored in a second format, whose numbering restarts at 0. The only reply in
//! that format is [`Reply::Reservation`], which has no number.

use lock_protocol::reservation::{ReservationAnswer, ReservationCall};
use lock_protocol::{
    BeginRun, Begun, DeletedMarks, EndRun, Evicted, FencingToken, ForceRelease, ForcedGrant, LockName, Mark, Marked,
    Nesting, Open, OpenWith, Opened, Outcome, Publish, Published, Query, QueryAnswer, RecoveryAnswer, RecoveryReport,
    Refusal, Request, RequestNumber, SessionEnd, SessionId, SetMark,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::level;

const FIRST_FORMAT: u8 = 1;
const SECOND_FORMAT: u8 = 2;
/// Number of ops in the first format, and so the position of [`Op::RaiseTokens`].
const FIRST_FORMAT_OPS: u32 = 26;

/// A command in the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Opens a session, or finds the live session with the same nonce. Reply: `Opened` or `Busy`.
    Open(Open),
    /// Executes a session's request once. Reply: `Outcome`.
    Request {
        /// Session that sent the request.
        session: SessionId,
        /// The client's floor when it sent the request.
        floor: RequestNumber,
        /// The command with its request number.
        request: Request,
    },
    /// Advances service time, then renews leases. Reply: `Ticked` or `TickedForced`.
    Tick {
        /// Real time since the previous tick's clock reading, in µs. The clock is read after the last keep-alive was
        /// collected.
        elapsed_us: u64,
        /// The sessions to renew, with their floors.
        keep_alives: Vec<(SessionId, RequestNumber)>,
    },
    /// Cleans up after dead sessions. Reply: `Swept`.
    Sweep,
    /// Closes a session. Reply: `Closed`, even if it had already ended; `Refused` if its death may require a recovery.
    Close {
        /// Session to end.
        session: SessionId,
    },
    /// Answers a query. Reply: `Answer`.
    Read(Query),
    /// Forcibly releases a lock. Reply: `Forced`, `Busy`, or `Refused` if a dead session retains the lock.
    ForceRelease(ForceRelease),
    /// Like `Open`, with options.
    OpenWith(OpenWith),
    /// Ends a session in the given way. Reply: `Closed`, even if it had already ended.
    End {
        /// Session to end.
        session: SessionId,
        /// Whether its locks were flushed.
        end: SessionEnd,
    },
    /// Reports on a recovery that is assigned to a session. Reply: `Recovery` or `SessionGone`.
    Recovery(RecoveryReport),
    /// Frees a retained lock, regardless of what it is waiting for. Reply: `Forced`.
    ForceKept {
        /// Name of the retained lock.
        name: LockName,
        /// The fencing token of the dead session's grant.
        token: FencingToken,
    },
    /// Publishes a value with a lock. Reply: `Published`.
    Publish(Publish),
    /// Only raises the level to [`level::PERMITS`]. Reply: `Enabled`.
    EnablePermits,
    /// Forcibly releases a permit. Reply: `Forced` or `Busy`.
    ForcePermit(ForceRelease),
    /// Marks a period as done. Reply: `Marked`.
    SetMark(SetMark),
    /// Deletes a mark. Reply: `DeletedMark`.
    DeleteMark {
        /// Name of the mark.
        name: LockName,
        /// Fencing token in the mark.
        token: FencingToken,
    },
    /// Only raises the level to [`level::TEAMS`]. Reply: `Enabled`.
    EnableTeams,
    /// Like `OpenWith`, for an owner. The reply is `Refused` if the quota is used up.
    OpenAs {
        /// The session to open.
        open: OpenWith,
        /// Identity of the client.
        owner: String,
        /// Maximum number of sessions for the owner.
        quota: Option<u64>,
    },
    /// Like `Request`, with a quota.
    RequestWithin {
        /// Session that sent the request.
        session: SessionId,
        /// The client's floor when it sent the request.
        floor: RequestNumber,
        /// The command with its request number.
        request: Request,
        /// Maximum number of lock entries for the session's owner.
        quota: u64,
    },
    /// Like `Publish`, with a quota.
    PublishWithin {
        /// The value and its grant.
        publish: Publish,
        /// Maximum number of lock entries for the session's owner.
        quota: u64,
    },
    /// Cancels an acquire if it is still waiting. Reply: `Outcome`, which is the grant if there is one, and otherwise
    /// `Gone` or `SessionGone`.
    Withdraw {
        /// Session that repeated the acquire.
        session: SessionId,
        /// The acquire.
        request: Request,
    },
    /// Ends a session on behalf of an operator. Reply: `Evicted`.
    Evict {
        /// Session to end.
        session: SessionId,
        /// Whether to end it without waiting for its lease to expire.
        now: bool,
    },
    /// Records a session's parent. Reply: `Recorded`.
    SetParent(Nesting),
    /// Like `SetMark`, for an owner. Reply: `Begun`.
    BeginRun {
        /// The run and its period.
        run: BeginRun,
        /// Identity of the client.
        owner: String,
        /// Maximum number of marks for the owner.
        quota: Option<u64>,
    },
    /// Records the outcome of a run. Reply: `Recorded`.
    EndRun(EndRun),
    /// Deletes the next batch of marks with a prefix. Reply: `DeletedMarks`.
    DeleteMarks {
        /// Prefix that the names must start with.
        prefix: String,
        /// Last name of the previous step.
        after: Option<LockName>,
    },
    /// Makes all later fencing tokens greater than `floor`. Reply: `Enabled`.
    RaiseTokens {
        /// A wall-clock time in µs since 1970. A value of 2^52 or more raises nothing.
        floor: u64,
    },
    /// Only raises the level, so the tokens keep their numbering. Reply: `Enabled`.
    EnableLevel7,
    /// Like [`Op::BeginRun`], but after a schedule change, a period can run before the marked one has ended. Reply:
    /// `Begun`.
    BeginRunAt {
        /// The run and its period.
        run: BeginRun,
        /// Identity of the client.
        owner: String,
        /// Maximum number of marks for the owner.
        quota: Option<u64>,
        /// The primary's wall-clock time in ms since 1970.
        time_ms: u64,
    },
    /// Parks a lock (L40). Reply: `Outcome`.
    Transfer {
        /// Session that sent the request.
        session: SessionId,
        /// The client's floor when it sent the request.
        floor: RequestNumber,
        /// A release with its request number.
        request: Request,
        /// See [`lock_protocol::TicketSecret::digest`].
        digest: u128,
        /// Time allowed for the claim, in ms.
        within_ms: u64,
        /// Maximum number of lock entries for the session's owner.
        quota: Option<u64>,
    },
    /// Claims a parked lock. Reply: `Outcome`.
    Claim {
        /// Session that sent the request.
        session: SessionId,
        /// The client's floor when it sent the request.
        floor: RequestNumber,
        /// An exclusive acquire with its request number.
        request: Request,
        /// See [`lock_protocol::TicketSecret::digest`].
        digest: u128,
        /// Maximum number of lock entries for the session's owner.
        quota: Option<u64>,
    },
    /// Raises the level to 10. Reply: `Enabled`.
    EnableLevel10 {
        /// If set, the op also acts as [`Op::RaiseTokens`].
        floor: Option<u64>,
    },
    /// Executes a reservation call. Reply: `Reservation`.
    Reservation {
        /// The call, whose arguments are within their limits.
        call: ReservationCall,
        /// Identity of the client.
        owner: String,
        /// Maximum number of lock entries for the owner.
        quota: Option<u64>,
    },
}

/// The reply to an op.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Answers `Open` and `OpenWith`.
    Opened(Opened),
    /// Answers `Open`, `OpenWith` and `ForceRelease`: a limit was reached, and the op had no effect.
    Busy(String),
    /// Answers `Request`.
    Outcome(Outcome),
    /// Answers `Tick`: all its sessions were renewed, except those in `gone`. No renewed session has a forced grant to
    /// confirm.
    Ticked {
        /// Sessions that are dead or unknown, in the order the op lists them.
        gone: Vec<SessionId>,
        /// Number of sessions that expired in this tick.
        expired: u64,
    },
    /// Answers `Sweep`.
    Swept {
        /// Whether another sweep is needed.
        more: bool,
    },
    /// Answers `Close` and `End`.
    Closed,
    /// Answers `Read`.
    Answer(QueryAnswer),
    /// The bytes are not an op that this version understands, and had no effect.
    Malformed,
    /// An op with this number was already executed, so this one had no effect.
    Replayed,
    /// Answers `ForceRelease` and `ForceKept` with the released grants. Empty if no session holds the lock with this
    /// token.
    Forced(Vec<ForcedGrant>),
    /// Answers `Tick`: like `Ticked`, but some renewed sessions have forced grants to confirm.
    TickedForced {
        /// See `Ticked`.
        gone: Vec<SessionId>,
        /// See `Ticked`.
        expired: u64,
        /// Renewed sessions whose responses must include the notices about forced grants, in ascending order.
        forced: Vec<SessionId>,
    },
    /// The op had no effect, for the given human-readable reason.
    Refused(String),
    /// Answers `Recovery`.
    Recovery(RecoveryAnswer),
    /// Answers `Recovery`: the reporting session is dead or unknown.
    SessionGone,
    /// Answers `Publish`.
    Published(Published),
    /// Answers `RaiseTokens` and the ops that raise the level.
    Enabled,
    /// Answers `SetMark`.
    Marked(Marked),
    /// Answers `DeleteMark` with the mark, if there was one with this token.
    DeletedMark(Option<Mark>),
    /// Answers `Evict`.
    Evicted {
        /// What became of the session.
        answer: Evicted,
        /// Whether the session may still be waiting in queues, so that the op has to be repeated.
        more: bool,
    },
    /// Answers `SetParent` and `EndRun`: whether the state now contains what the op reported.
    Recorded(bool),
    /// Answers `BeginRun`.
    Begun(Box<Begun>),
    /// Answers `DeleteMarks`.
    DeletedMarks(DeletedMarks),
    /// Answers `Reservation`. It has no number, so it must remain the last variant.
    #[serde(skip)]
    Reservation(Result<ReservationAnswer, Refusal>),
}

/// Why bytes cannot be decoded as an op or reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// Written in another format.
    #[error("format version {found}, this release reads {FIRST_FORMAT} and {SECOND_FORMAT}")]
    Version {
        /// Its version byte.
        found: u8,
    },
    /// Empty, truncated, or followed by trailing bytes.
    #[error("the bytes are cut short, damaged, or of a later version")]
    Damaged,
}

impl Op {
    /// The [`level`] that introduced this op.
    pub fn level(&self) -> u32 {
        match self {
            Op::Request { request, .. } if request.command.is_for_permit() => level::PERMITS,
            Op::Open(_)
            | Op::Request { .. }
            | Op::Tick { .. }
            | Op::Sweep
            | Op::Close { .. }
            | Op::Read(_)
            | Op::ForceRelease(_)
            | Op::OpenWith(_)
            | Op::End { .. }
            | Op::Recovery(_)
            | Op::ForceKept { .. } => level::FIRST,
            Op::Publish(_) => level::VALUES,
            Op::EnablePermits | Op::ForcePermit(_) | Op::SetMark(_) | Op::DeleteMark { .. } => level::PERMITS,
            Op::EnableTeams
            | Op::OpenAs { .. }
            | Op::RequestWithin { .. }
            | Op::PublishWithin { .. }
            | Op::Withdraw { .. }
            | Op::Evict { .. }
            | Op::SetParent(_)
            | Op::BeginRun { .. }
            | Op::EndRun(_)
            | Op::DeleteMarks { .. } => level::TEAMS,
            Op::RaiseTokens { .. }
            | Op::EnableLevel7
            | Op::BeginRunAt { .. }
            | Op::Transfer { .. }
            | Op::Claim { .. } => level::TRANSFERS,
            Op::EnableLevel10 { .. } | Op::Reservation { .. } => level::RESERVATIONS,
        }
    }

    /// Encodes the op for the log.
    pub fn encode(&self) -> Vec<u8> {
        let bytes = encode(FIRST_FORMAT, self);
        let (position, fields) = split_number(&bytes[1..]).expect("an enum begins with its position");
        match position.checked_sub(FIRST_FORMAT_OPS) {
            Some(number) => [&encode(SECOND_FORMAT, &number), fields].concat(),
            None => bytes,
        }
    }

    /// Decodes an op. Allocates at most one megabyte plus a small multiple of the input size.
    ///
    /// # Errors
    /// See [`FormatError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        match bytes {
            [FIRST_FORMAT, body @ ..] => {
                let (number, _) = split_number(body)?;
                if number >= FIRST_FORMAT_OPS {
                    return Err(FormatError::Damaged);
                }
                decode(body)
            }
            [SECOND_FORMAT, body @ ..] => {
                let (number, fields) = split_number(body)?;
                let position = number.checked_add(FIRST_FORMAT_OPS).ok_or(FormatError::Damaged)?;
                let mut body = postcard::to_vec(&position).expect("a number can be encoded");
                body.extend_from_slice(fields);
                decode(&body)
            }
            [found, ..] => Err(FormatError::Version { found: *found }),
            [] => Err(FormatError::Damaged),
        }
    }
}

impl Reply {
    /// Encodes the reply.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Reply::Reservation(answer) => encode(SECOND_FORMAT, answer),
            reply => encode(FIRST_FORMAT, reply),
        }
    }

    /// Decodes a reply.
    ///
    /// # Errors
    /// See [`FormatError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        match bytes {
            [FIRST_FORMAT, body @ ..] => decode(body),
            [SECOND_FORMAT, body @ ..] => decode(body).map(Reply::Reservation),
            [found, ..] => Err(FormatError::Version { found: *found }),
            [] => Err(FormatError::Damaged),
        }
    }
}

fn encode(format: u8, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    bytes.push(format);
    postcard::to_extend(value, &mut bytes).expect("postcard fails only for sequences of unknown length");
    bytes
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, FormatError> {
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        _ => Err(FormatError::Damaged),
    }
}

/// Splits an encoded variant into its number and its fields.
fn split_number(body: &[u8]) -> Result<(u32, &[u8]), FormatError> {
    postcard::take_from_bytes(body).map_err(|_| FormatError::Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lock_protocol::{
        ClientIdentity, Command, GroupName, LockSet, LockValue, Mode, RecoveryGroup, RecoveryStep, RecoveryToken,
        SessionOptions,
    };

    fn release() -> Op {
        let command = Command::Release {
            name: LockName::new("a/b").expect("a name"),
            token: FencingToken(300),
            requeue: Some(Mode::Exclusive),
        };
        let request = Request { number: RequestNumber(5), command };
        Op::Request { session: SessionId(7), floor: RequestNumber(4), request }
    }

    #[test]
    fn logged_op_encoding_is_stable() {
        let bytes = [1, 1, 7, 4, 5, 2, 3, b'a', b'/', b'b', 0xac, 2, 1, 1];
        assert_eq!(release().encode(), bytes);
        assert_eq!(Op::decode(&bytes), Ok(release()));
        assert_eq!(Op::Tick { elapsed_us: 1, keep_alives: vec![] }.encode(), [1, 2, 1, 0]);
        assert_eq!(Op::Sweep.encode(), [1, 3]);
        assert_eq!(Op::Close { session: SessionId(9) }.encode(), [1, 4, 9]);
        assert_eq!(Op::Read(Query::Locks { prefix: "p".into(), after: None, limit: 2 }).encode()[..2], [1, 5]);
        assert_eq!(Reply::Closed.encode(), [1, 5]);
        assert_eq!(Reply::Malformed.encode(), [1, 7]);
        assert_eq!(Reply::Replayed.encode(), [1, 8]);
        assert_eq!(Reply::Outcome(Outcome::BelowFloor).encode(), [1, 2, 9]);
        let name = LockName::new("a").expect("a name");
        let command = Command::Upgrade { name: name.clone(), token: FencingToken(300) };
        let request = Request { number: RequestNumber(5), command };
        let upgrade = Op::Request { session: SessionId(7), floor: RequestNumber(4), request };
        assert_eq!(upgrade.encode(), [1, 1, 7, 4, 5, 4, 1, b'a', 0xac, 2]);
        assert_eq!(Reply::Outcome(Outcome::Upgraded { token: FencingToken(300) }).encode(), [1, 2, 11, 0xac, 2]);
        assert_eq!(Reply::Outcome(Outcome::NotUpgraded).encode(), [1, 2, 12]);
        let set = LockSet::new([(name.clone(), Mode::Exclusive)]).expect("one lock");
        let request = Request { number: RequestNumber(5), command: Command::AcquireAll { set } };
        let all = Op::Request { session: SessionId(7), floor: RequestNumber(4), request };
        assert_eq!(all.encode(), [1, 1, 7, 4, 5, 5, 1, 1, b'a', 1]);
        assert_eq!(Op::decode(&[1, 1, 7, 4, 5, 5, 0]), Err(FormatError::Damaged), "an empty lock set");
        let force = Op::ForceRelease(ForceRelease { name, token: FencingToken(300), now: true });
        assert_eq!(force.encode(), [1, 6, 1, b'a', 0xac, 2, 1]);
        let forced = Reply::Forced(vec![ForcedGrant { session: SessionId(9), withheld_ms: Some(7) }]);
        assert_eq!(forced.encode(), [1, 9, 1, 9, 1, 7]);
        assert_eq!(
            Reply::TickedForced { gone: vec![], expired: 2, forced: vec![SessionId(9)] }.encode(),
            [1, 10, 0, 2, 1, 9]
        );
    }

    #[test]
    fn logged_open_with_options_encoding_is_stable() {
        let open = Open { nonce: 1, lease_ms: 500, identity: ClientIdentity::default() };
        assert_eq!(Op::Open(open.clone()).encode(), [1, 0, 1, 0xf4, 3, 0, 0, 0]);
        let group = RecoveryGroup { name: GroupName::new("v").expect("a name"), required: true };
        let options = SessionOptions { lock_delay_ms: 300, recovery: Some(group) };
        let bytes = [1, 7, 1, 0xf4, 3, 0, 0, 0, 0xac, 2, 1, 1, b'v', 1];
        assert_eq!(Op::OpenWith(OpenWith { open, options }).encode(), bytes);
        assert_eq!(Op::End { session: SessionId(9), end: SessionEnd::Flushed }.encode(), [1, 8, 9, 0]);
        assert_eq!(Op::End { session: SessionId(9), end: SessionEnd::Abandoned }.encode(), [1, 8, 9, 1]);
        let session = SessionId(9);
        let dead = SessionId(7);
        let token = RecoveryToken(300);
        let report = |step| Op::Recovery(RecoveryReport { session, dead, token, step }).encode();
        assert_eq!(report(RecoveryStep::Progress), [1, 9, 9, 7, 0xac, 2, 0]);
        assert_eq!(report(RecoveryStep::Recovered)[6], 1);
        assert_eq!(report(RecoveryStep::Declined)[6], 2);
        let name = LockName::new("a").expect("a name");
        assert_eq!(Op::ForceKept { name, token: FencingToken(300) }.encode(), [1, 10, 1, b'a', 0xac, 2]);
        assert_eq!(Reply::Refused("no".into()).encode(), [1, 11, 2, b'n', b'o']);
        assert_eq!(Reply::Recovery(RecoveryAnswer::Accepted).encode(), [1, 12, 0]);
        assert_eq!(Reply::Recovery(RecoveryAnswer::NotAssigned).encode(), [1, 12, 1]);
        assert_eq!(Reply::SessionGone.encode(), [1, 13]);
        let name = LockName::new("a").expect("a name");
        let value = LockValue::new("v").expect("a value");
        let publish = Publish { session, name, token: FencingToken(300), number: 2, value };
        assert_eq!(Op::Publish(publish).encode(), [1, 11, 9, 1, b'a', 0xac, 2, 2, 1, b'v']);
        assert_eq!(Reply::Published(Published::NotHeld).encode(), [1, 14, 1]);
    }

    #[test]
    fn truncated_extended_or_wrong_format_bytes_do_not_decode() {
        let bytes = release().encode();
        for length in 0..bytes.len() {
            assert!(Op::decode(&bytes[..length]).is_err());
        }
        assert_eq!(Op::decode(&[bytes.clone(), vec![0]].concat()), Err(FormatError::Damaged));
        assert_eq!(Op::decode(&[3, 3]), Err(FormatError::Version { found: 3 }));
    }

    #[test]
    fn op_variant_numbers_restart_in_the_second_format() {
        let last_of_first_format = Op::DeleteMarks { prefix: "p".into(), after: None };
        let ops: [(Op, &[u8]); 4] = [
            (last_of_first_format, &[1, 25, 1, b'p', 0]),
            (Op::RaiseTokens { floor: 300 }, &[2, 0, 0xac, 2]),
            (Op::EnableLevel7, &[2, 1]),
            (Op::EnableLevel10 { floor: None }, &[2, 5, 0]),
        ];
        for (op, bytes) in ops {
            assert_eq!(op.encode(), bytes);
            assert_eq!(Op::decode(bytes), Ok(op));
        }
        assert_eq!(Op::decode(&[1, 27]), Err(FormatError::Damaged), "the position of `EnableLevel7`");
        assert_eq!(Op::decode(&[2, 0xff, 0xff, 0xff, 0xff, 0x0f]), Err(FormatError::Damaged));
    }

    #[test]
    fn the_reply_to_a_reservation_has_the_second_format_and_no_number() {
        for (answer, bytes) in [(Ok(ReservationAnswer::Gone), [2, 0, 2]), (Err(Refusal::SessionGone), [2, 1, 4])] {
            let reply = Reply::Reservation(answer);
            assert_eq!(reply.encode(), bytes);
            assert_eq!(Reply::decode(&bytes), Ok(reply));
        }
        assert_eq!(Reply::decode(&[1, 22, 0, 2]), Err(FormatError::Damaged), "the position of `Reservation`");
    }

    #[test]
    fn a_name_with_a_control_character_does_not_decode() {
        let mut bytes = release().encode();
        bytes[8] = b'\n';
        assert_eq!(Op::decode(&bytes), Err(FormatError::Damaged));
    }
}
