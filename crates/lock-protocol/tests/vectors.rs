//! Byte-exact frames for clients in other languages. They are specified in docs/internals/client-protocol.md, and the
//! Go library's tests read them.
//!
//! After adding a vector, run this test with `PLUMERIA_WRITE_VECTORS=1`. Existing vectors never change.

use std::fmt::{Debug, Write};
use std::time::{Duration, Instant};
use std::{env, fs, io};

use lock_protocol::reservation::{Reservation, ReservationAnswer, ReservationCall, Reserved, Take, TakeOver, Term};
use lock_protocol::{LockServiceRequest as Call, LockServiceResponse as Answer, *};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tarpc::{ClientMessage, Response, ServerError};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../spec/vectors.txt");
/// Calls that the Go and Java libraries do not make.
const OPERATOR_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../spec/operator-vectors.txt");
const TRANSFER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../spec/transfer-vectors.txt");
const RESERVATION_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../spec/reservation-vectors.txt");
const HEADER: &str = "\
# Frames of the client protocol, written by crates/lock-protocol/tests/vectors.rs.
# Each line has a name and a whole frame in hexadecimal. The comment above it shows the message.
# All calls have the id 300 and a deadline of 3600 s.
";
const ID: u64 = 300;
const DEADLINE: Duration = Duration::from_secs(3600);
const SESSION: SessionId = SessionId(7);
const TOKEN: FencingToken = FencingToken((1 << 53) - 1);
const NONCE: u128 = 0xfedc_ba98_7654_3210_0123_4567_89ab_cdef;
const POSITION: WatchPosition = WatchPosition { watch: u64::MAX, next: 128 };

struct Vectors(String);

impl Vectors {
    fn add(&mut self, name: &str, message: &dyn Debug, body: &[u8]) {
        let hex = hex(body);
        writeln!(self.0, "\n# {message:?}\n{name} {:08x}{hex}", body.len()).expect("a string has room");
    }

    fn call<C: Debug + Serialize + DeserializeOwned>(&mut self, name: &str, message: C) {
        // tarpc sends the time left until the deadline, which is only exact (0 s, 0 ns) once the deadline has passed.
        let mut context = tarpc::context::current();
        context.deadline = Instant::now();
        context.trace_context = tarpc::trace::Context::default();
        let mut body = encoded(&ClientMessage::Request(tarpc::Request { context, id: ID, message: &message }));
        assert_eq!(body.splice(1..3, encoded(&DEADLINE)).collect::<Vec<_>>(), [0, 0]);

        let before = Instant::now();
        let Ok(ClientMessage::<C>::Request(read)) = postcard::from_bytes(&body) else { panic!("{name} is no call") };
        assert!((before..=Instant::now()).contains(&(read.context.deadline - DEADLINE)));
        assert_eq!((read.id, encoded(&read.message)), (ID, encoded(&message)));
        self.add(&format!("call/{name}"), &message, &body);
    }

    fn answer(&mut self, name: &str, message: impl Debug + Serialize) {
        let body = encoded(&Response { request_id: ID, message: Ok(&message) });
        self.add(&format!("answer/{name}"), &message, &body);
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn encoded(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("encoding to memory succeeds")
}

fn name(text: &str) -> LockName {
    LockName::new(text).expect("a name")
}

fn identity() -> ClientIdentity {
    ClientIdentity { client: "indexer".into(), host: "höst".into(), pid: 70_000 }
}

fn sessions(vectors: &mut Vectors) {
    let open = Open { nonce: NONCE, lease_ms: 15_000, identity: identity() };
    let options = SessionOptions { lock_delay_ms: 200, recovery: None };
    vectors.call("open_with", Call::OpenWith { open: OpenWith { open, options } });
    vectors.answer("open_with", Answer::OpenWith(Ok(Opened { session: SESSION, lease_ms: 15_000 })));
    vectors.call("attach", Call::Attach { proofs: vec![SessionProof { session: SESSION, nonce: NONCE }] });
    vectors.answer("attach", Answer::Attach(Ok(vec![true])));
    vectors.answer("attach/ended", Answer::Attach(Ok(vec![false])));

    vectors.call("close", Call::Close { session: SESSION });
    vectors.answer("close", Answer::Close(Ok(())));
    for (name, refusal) in [
        ("not_primary", Refusal::NotPrimary { hint: Some("10.0.0.2:7101".into()) }),
        ("no_hint", Refusal::NotPrimary { hint: None }),
        ("view_changing", Refusal::ViewChanging),
        ("busy", Refusal::Busy("full".into())),
        ("unknown", Refusal::Unknown),
        ("session_gone", Refusal::SessionGone),
        ("invalid", Refusal::Invalid("wrong".into())),
        ("denied", Refusal::Denied("no".into())),
    ] {
        vectors.answer(&format!("close/{name}"), Answer::Close(Err(refusal)));
    }
    let error = ServerError::new(io::ErrorKind::WouldBlock, "too many calls".into());
    vectors.add("dropped", &error, &encoded(&Response::<()> { request_id: ID, message: Err(error.clone()) }));
}

fn status(vectors: &mut Vectors) {
    let member = |id, role| ViewMember { id, address: format!("10.0.0.{id}:7101"), role };
    let members = vec![member(1, Role::Witness), member(2, Role::Primary)];
    let status = MemberStatus {
        id: 2,
        cluster: NONCE,
        role: Role::Primary,
        serving: true,
        waits_for: None,
        view: Some(ViewSummary { id: 5, primary: 2, in_sync: vec![1, 2], members }),
        applied_op: 200,
        commit_op: 201,
        last_op: 202,
        state_hash: "0123456789abcdef".into(),
        durability: "nvm".into(),
        pid: 70_000,
    };
    vectors.call("status", Call::Status {});
    vectors.answer("status", Answer::Status(status.clone()));
    let new = MemberStatus { cluster: 0, serving: false, waits_for: Some("members".into()), view: None, ..status };
    vectors.answer("status/no_view", Answer::Status(new));
}

fn commands(vectors: &mut Vectors) {
    let token = TOKEN;
    let acquire = RequestNumber(127);
    let set = LockSet::new([(name("b"), Mode::Shared), (name("a"), Mode::Exclusive)]).expect("a set");
    let commands = [
        Command::Acquire { name: name("orders/42"), mode: Mode::Exclusive },
        Command::Cancel { name: name("a"), acquire },
        Command::Release { name: name("a"), token, requeue: None },
        Command::Release { name: name("ö"), token, requeue: Some(Mode::Shared) },
        Command::Downgrade { name: name("a"), token },
        Command::AcquireAll { set },
        Command::AcquirePermit { name: name("a"), size: PermitSize::new(u32::MAX, 2).expect("a size"), wait: true },
        Command::ReleasePermit { name: name("a"), acquire },
    ];
    let requests = (128..).zip(commands).map(|(number, command)| Request { number: RequestNumber(number), command });
    let submission = Submission { session: SESSION, floor: RequestNumber(126), requests: requests.collect() };
    vectors.call("submit", Call::Submit { submission });
    let outcomes = vec![
        Outcome::Granted { token, others_waiting: true },
        Outcome::Queued,
        Outcome::Released { requeued: None },
        Outcome::Released { requeued: Some(Requeued::Queued) },
        Outcome::Released { requeued: Some(Requeued::Granted { token, others_waiting: true }) },
        Outcome::Downgraded,
        Outcome::Cancelled,
        Outcome::AlreadyHeld { token, mode: Mode::Exclusive },
        Outcome::NotHeld,
        Outcome::Gone,
        Outcome::SessionGone,
        Outcome::BelowFloor,
        Outcome::LimitReached { limit: "full".into() },
        Outcome::Upgraded { token },
        Outcome::NotUpgraded,
        Outcome::Denied { reason: "no".into() },
        Outcome::PermitGranted { token, slot: 130 },
        Outcome::NoPermit,
    ];
    vectors.answer("submit", Answer::Submit(Ok(outcomes)));

    let group = GroupName::new("group").expect("a name");
    let notices = vec![
        Notice::Revoke { name: name("a"), token, target: None },
        Notice::Revoke { name: name("a"), token, target: Some(Mode::Shared) },
        Notice::Granted { name: name("a"), acquire, token, others_waiting: true },
        Notice::Forced { name: name("a"), token },
        Notice::Recover(DeadSession { session: SessionId(3), token: RecoveryToken(4), group, identity: identity() }),
        Notice::PermitGranted { acquire, token, slot: 130 },
        Notice::PermitForced { name: name("a"), acquire },
    ];
    vectors.answer("fetch_mail/notices", mail_with(notices));
    vectors.answer("fetch_mail/none", Answer::FetchMail(Ok(Mail::default())));
}

fn mail_with(notices: Vec<Notice>) -> Answer {
    let notices = vec![SessionNotices { session: SESSION, notices }];
    Answer::FetchMail(Ok(Mail { notices, questions: Vec::new() }))
}

fn values_and_marks(vectors: &mut Vectors) {
    let session = SESSION;
    let token = TOKEN;
    let number = 3;
    let value = LockValue::new("10.0.0.7:80").expect("a value");
    vectors.call("publish", Call::Publish { publish: Publish { session, name: name("a"), token, number, value } });
    vectors.answer("publish", Answer::Publish(Ok(Published::Done)));
    vectors.answer("publish/not_held", Answer::Publish(Ok(Published::NotHeld)));
    vectors.answer("publish/limit", Answer::Publish(Ok(Published::LimitReached { limit: "full".into() })));

    let period = Period::new(1_800_000_000_000, 1_800_003_600_000).expect("a period");
    let started_ms = 1_800_000_000_123;
    let mark = SetMark { session, name: name("a"), token, number, period, started_ms, only_check: true };
    vectors.call("set_mark", Call::SetMark { mark });
    let ClientIdentity { client, host, pid } = identity();
    let mark = Mark { name: name("a"), period, started_ms, session, client, host, pid, token };
    vectors.answer("set_mark", Answer::SetMark(Ok(Marked::Yours)));
    vectors.answer("set_mark/taken", Answer::SetMark(Ok(Marked::Taken(mark))));
    vectors.answer("set_mark/not_held", Answer::SetMark(Ok(Marked::NotHeld)));
    vectors.answer("set_mark/limit", Answer::SetMark(Ok(Marked::LimitReached { limit: "full".into() })));
}

fn watches(vectors: &mut Vectors) {
    let session = SESSION;
    let token = TOKEN;
    let since_ms = 1000;
    let ClientIdentity { client, host, pid } = identity();
    let waiter = Waiter { session, client: client.clone(), host: host.clone(), pid, mode: Mode::Shared, since_ms };
    let holder = Holder { session, client, host, pid, mode: Mode::Exclusive, token, since_ms };
    let value = LockValue::new("10.0.0.7:80").expect("a value");

    let read = ReadLocks { prefix: "a".into(), after: Some(name("a/1")), limit: 1000, watch: true };
    vectors.call("read_locks", Call::ReadLocks { read });
    let read = ReadLocks { prefix: String::new(), after: None, limit: 1, watch: false };
    vectors.call("read_locks/first", Call::ReadLocks { read });
    let holders = [Some(value.clone()), None].map(|value| WatchedHolder { holder: holder.clone(), value });
    let locks = vec![WatchedLock { name: name("a/2"), holders: holders.into(), waiters: vec![waiter.clone()] }];
    let page = LocksPage { op: 200, locks, more: true, position: Some(POSITION) };
    vectors.answer("read_locks", Answer::ReadLocks(Ok(page)));
    let page = LocksPage { op: 200, locks: Vec::new(), more: false, position: None };
    vectors.answer("read_locks/none", Answer::ReadLocks(Ok(page)));

    let fetch = FetchChanges { prefix: "a".into(), position: POSITION, wait_ms: 5000 };
    vectors.call("fetch_changes", Call::FetchChanges { fetch });
    let changes = [
        LockChange::Granted(holder),
        LockChange::Downgraded { session, token },
        LockChange::Published { session, token, value },
        LockChange::Released { session, token },
        LockChange::Lost { session, token },
        LockChange::Waiting(waiter),
        LockChange::Left { session },
    ];
    let events = changes.map(|change| LockEvent { op: 201, name: name("a"), change }).into();
    vectors.answer("fetch_changes", Answer::FetchChanges(Ok(Changes::Next { events, position: POSITION })));
    vectors.answer("fetch_changes/lost", Answer::FetchChanges(Ok(Changes::Lost)));
}

fn waits(vectors: &mut Vectors) {
    let session = SESSION;
    let version = WaitsVersion(u64::MAX);
    vectors.call(
        "renew_waits",
        Call::RenewWaits { renew: vec![KeepAlive { session, stamp: 9, floor: RequestNumber(128) }] },
    );
    let renewed = |answer, version| {
        let renewed = RenewedSessions { answers: vec![(session, answer)], load: Load::default() };
        Answer::RenewWaits(Ok(RenewedWaits { renewed, versions: vec![version] }))
    };
    vectors.answer("renew_waits", renewed(Ok(Renewed { stamp: 9, notices: Vec::new(), more: false }), Some(version)));
    vectors.answer("renew_waits/ended", renewed(Err(Refusal::SessionGone), None));
    vectors.call("list_waits", Call::ListWaits { session });
    let waits =
        SessionWaits { version, below: RequestNumber(130), waiting: vec![RequestNumber(5), RequestNumber(128)] };
    vectors.answer("list_waits", Answer::ListWaits(Ok(waits)));
    vectors.answer("fetch_mail/lost", mail_with(Vec::new()));
}

fn questions(vectors: &mut Vectors) {
    let session = SESSION;
    let locks = LockSet::new([(name("a"), Mode::Exclusive), (name("b"), Mode::Shared)]).expect("two locks");
    vectors.call("is_in_use", Call::IsInUse { session, locks });
    vectors.answer("is_in_use", Answer::IsInUse(Ok(true)));

    let notices = vec![Notice::Revoke { name: name("a"), token: TOKEN, target: None }];
    let questions = vec![Question { number: 130, session, name: name("b"), mode: Mode::Shared }];
    vectors.call("fetch_mail", Call::FetchMail { in_use: vec![5, 128] });
    let mail = Mail { notices: vec![SessionNotices { session, notices }], questions };
    vectors.answer("fetch_mail", Answer::FetchMail(Ok(mail)));
}

fn permits(vectors: &mut Vectors) {
    let listing = Listing::Permits { prefix: "a".into(), after: Some((name("a"), TOKEN)), watch: false };
    vectors.call("list", Call::List { listing });
    let listing = Listing::Permits { prefix: "a".into(), after: None, watch: false };
    vectors.call("list/first", Call::List { listing });

    let ClientIdentity { client, host, pid } = identity();
    let held = PermitEntry {
        name: name("a"),
        token: TOKEN,
        session: SESSION,
        client,
        host,
        pid,
        size: PermitSize::new(300, 2).expect("a size"),
        slot: Some(128),
        since_ms: 1000,
        blocked_ms: Some(500),
    };
    let awaited = PermitEntry { slot: None, blocked_ms: None, ..held.clone() };
    let page = Listed::Permits { op: 200, permits: vec![held, awaited], more: true, position: None };
    vectors.answer("list", Answer::List(Ok(page)));
}

fn failed_job() -> Job {
    let ClientIdentity { client, host, pid } = identity();
    let period = Period::new(1_800_000_000_000, 1_800_003_600_000).expect("a period");
    let run = Mark {
        name: name("a"),
        period,
        started_ms: 1_800_000_000_123,
        session: SESSION,
        client,
        host,
        pid,
        token: TOKEN,
    };
    let schedule =
        Schedule { expression: "0 * * * *".into(), time_zone: "UTC".into(), next_start_ms: period.until_ms() };
    let outcome = RunOutcome::Failed { status: Some(-2) };
    Job { run, is_marked: true, outcome, ended_ms: Some(1_800_000_001_000), schedule: Some(schedule) }
}

fn runs(vectors: &mut Vectors) {
    let Mark { session, token, period, started_ms, .. } = failed_job().run;
    let mark = SetMark { session, name: name("a"), token, number: 3, period, started_ms, only_check: false };
    vectors.call(
        "begin_run",
        Call::BeginRun { run: BeginRun { marks_on_success: true, reports_end: true, ..mark.into() } },
    );
    let begun = |marked, latest| Answer::BeginRun(Ok(Some(Box::new(Begun { marked, latest }))));
    let running = Job { outcome: RunOutcome::Running, ended_ms: None, schedule: None, ..failed_job() };
    vectors.answer("begin_run", begun(Marked::Yours, None));
    vectors.answer("begin_run/taken", begun(Marked::Taken(failed_job().run), Some(failed_job())));
    vectors.answer("begin_run/not_held", begun(Marked::NotHeld, Some(running)));
    vectors.answer("begin_run/older_member", Answer::BeginRun(Ok(None)));
    let end = |outcome| EndRun { session, name: name("a"), number: 3, outcome, ended_ms: period.until_ms() };
    vectors.call("end_run", Call::EndRun { end: end(RunOutcome::Succeeded) });
    vectors.call("end_run/failed", Call::EndRun { end: end(RunOutcome::Failed { status: None }) });
    vectors.answer("end_run", Answer::EndRun(Ok(true)));
}

fn page<T>(entry: T) -> Page<T> {
    Page { entries: vec![entry], more: true }
}

fn jobs(vectors: &mut Vectors) {
    vectors.call("jobs", Call::Jobs { prefix: "a".into(), after: None });
    let outcomes = [RunOutcome::Succeeded, failed_job().outcome, RunOutcome::Lost, RunOutcome::Unknown];
    let entries = outcomes.map(|outcome| Job { outcome, ..failed_job() }).into();
    vectors.answer("jobs", Answer::Jobs(Ok(Page { entries, more: false })));
    vectors.call("delete_marks", Call::DeleteMarks { prefix: "a".into(), after: Some(name("a/1")) });
    vectors.answer("delete_marks", Answer::DeleteMarks(Ok(DeletedMarks { count: 1000, next: Some(name("a/2")) })));
    let nesting = Nesting { session: SESSION, parent: SessionId(3) };
    vectors.call("set_parent", Call::SetParent { nesting });
    vectors.answer("set_parent", Answer::SetParent(Ok(true)));
    vectors.call("nestings", Call::Nestings { prefix: "a".into(), after: Some(SessionId(3)) });
    vectors.answer("nestings", Answer::Nestings(Ok(page(nesting))));
}

fn owners(vectors: &mut Vectors) {
    let ClientIdentity { client, host, pid } = identity();
    let entry = SessionEntry {
        session: SESSION,
        client,
        host,
        pid,
        lease_ms: 15_000,
        lease_left_ms: Some(9000),
        locks: 2,
        permits: 3,
        waits: 4,
    };
    let owned = OwnedSession { entry, identity: "shop".into(), lock_entries: 130, is_evicted: true };
    vectors.call("owned_sessions", Call::OwnedSessions { after: Some(SessionId(3)) });
    vectors.answer("owned_sessions", Answer::OwnedSessions(Ok(page(owned))));
    vectors.call("end_session", Call::EndSession { session: SESSION, now: false });
    vectors.answer("end_session", Answer::EndSession(Ok(Evicted::Ending { lease_left_ms: 9000 })));
    vectors.answer("end_session/ended", Answer::EndSession(Ok(Evicted::Ended)));
    vectors.answer("end_session/not_found", Answer::EndSession(Ok(Evicted::NotFound)));
    let used = Amounts { sessions: 1, lock_entries: 130, watches: 2, marks: 3 };
    let shop = IdentityUse { identity: "shop".into(), used, quota: Quota { marks: Some(200), ..Quota::default() } };
    let resources = vec![ResourceUse { resource: "sessions".into(), used: 1, limit: 100_000 }];
    vectors.call("usage", Call::Usage { after: Some("mail".into()) });
    vectors.answer("usage", Answer::Usage(Ok(Usage { resources, identities: page(shop) })));
}

#[test]
fn the_history_call_keeps_its_number_and_encoding() {
    use history::{Blocker, Ended, Gap, GapCause, HistoryPage, HistoryQuery, Impact, Kind, Order, Outage, Record};

    let start_ms = 1_800_000_000_000;
    let end_ms = 1_800_003_600_000;
    let query = HistoryQuery {
        prefix: "a".into(),
        exact: true,
        since_ms: start_ms,
        until_ms: end_ms,
        order: Order::Latest,
        limit: 1000,
    };
    let call = AuxiliaryCall::HistoryWithIdentities(Box::new((query, Default::default())));
    assert_eq!(hex(&encoded(&call)), "0801610180a0f1c2b13480fdccc4b13400e80700000000");

    let record = Record {
        resource: Resource::Lock(name("a")),
        kind: Kind::Wait,
        session: SESSION,
        identity: identity(),
        number: 200,
        mode: Some(Mode::Exclusive),
        value: None,
        start_ms,
        is_start_estimated: false,
        end_ms,
        outcome: Ended::Granted,
        status: None,
        blockers: vec![Blocker { session: SessionId(3), identity: identity(), token: TOKEN }],
    };
    let gaps = vec![Gap { start_ms, end_ms: start_ms + 1000, cause: GapCause::Down }];
    let page = HistoryPage { records: vec![record], more: false, gaps, now_ms: end_ms, threshold_ms: 1000 };
    let shortest_lease_ms = Some(15_000);
    let impact = Impact::LeaseExceeded;
    let outage = Outage { start_ms, end_ms, start_estimated: false, shortest_lease_ms, impact };
    let answer = AuxiliaryAnswer::HistoryWithIdentities(page, vec![outage], Default::default());
    let expected = "0701000161000707696e64657865720568c3b67374f0a204c80101010080a0f1c2b1340080fdccc4b134050001030769\
        6e64657865720568c3b67374f0a204ffffffffffffff0f000180a0f1c2b134e8a7f1c2b1340280fdccc4b134e8070180\
        a0f1c2b13480fdccc4b134000198750300";
    assert_eq!(hex(&encoded(&answer)), expected);
}

fn transfers(vectors: &mut Vectors) {
    let number = RequestNumber(5);
    let secret = TicketSecret(std::array::from_fn(|index| 0xf0 + index as u8));
    let call = |command, ticket| {
        let submission =
            Submission { session: SESSION, floor: RequestNumber(4), requests: vec![Request { number, command }] };
        Extended::<Call, _>::Auxiliary(AuxiliaryCall::Submit(submission, vec![(number, ticket)]))
    };
    let answer =
        |outcome| Extended::<Answer, Result<_, Refusal>>::Auxiliary(Ok(AuxiliaryAnswer::Outcomes(vec![outcome])));
    let release = Command::Release { name: name("a"), token: TOKEN, requeue: None };
    vectors.call("transfer", call(release, TicketUse::Transfer { secret, within_ms: 600_000 }));
    vectors.answer("transfer", answer(Outcome::Released { requeued: None }));
    vectors
        .call("claim", call(Command::Acquire { name: name("a"), mode: Mode::Exclusive }, TicketUse::Claim { secret }));
    vectors.answer("claim", answer(Outcome::Granted { token: TOKEN, others_waiting: true }));
    vectors.answer("claim/used", answer(Outcome::NotHeld));
}

fn reservation_calls(vectors: &mut Vectors) {
    let ClientIdentity { host, pid, .. } = identity();
    let plain = Take::new(vec![name("a")], "alice", Term::Ms(60_000));
    let any = Take {
        names: vec![name("b"), name("a")],
        note: "freeze".into(),
        wants_promise: true,
        host,
        pid,
        ..plain.clone()
    };
    let permit = Take { permit: reserved_permit().permit, term: Term::Forever, ..plain.clone() };
    let after_promise = Take { take_over: TakeOver::AfterPromise, session: Some(SESSION), ..plain.clone() };
    let now = Take { take_over: TakeOver::Now, ..plain.clone() };
    let id = reserved_lock().id;
    for (case, call) in [
        ("take", ReservationCall::Take(Box::new(plain))),
        ("take_any", ReservationCall::Take(Box::new(any))),
        ("take_permit", ReservationCall::Take(Box::new(permit))),
        ("take_over", ReservationCall::Take(Box::new(after_promise))),
        ("take_over_now", ReservationCall::Take(Box::new(now))),
        ("extend", ReservationCall::Extend { id, term: Term::Ms(60_000) }),
        ("free", ReservationCall::Free { id }),
        ("find", ReservationCall::Find { name: name("a"), holder: "alice".into() }),
        ("borrow", ReservationCall::Borrow { session: SESSION, holder: "alice".into() }),
    ] {
        vectors.call(&format!("reservation/{case}"), Extended::<Call, _>::Auxiliary(AuxiliaryCall::Reservation(call)));
    }
}

fn reservation_answers(vectors: &mut Vectors) {
    let new = Reserved { reservation: reserved_lock(), is_new: true, promise_ms: Some(60_000), replaced: None };
    let old = Reservation {
        id: SessionId(130),
        holder: "bob".into(),
        token: Some(FencingToken(131)),
        is_forced: true,
        ..reserved_lock()
    };
    let replaced = Reserved { replaced: Some(old), ..new.clone() };
    let reservation = Reservation { token: None, borrower: Some(SESSION), ..reserved_lock() };
    let borrowed = Reserved { reservation, is_new: false, promise_ms: None, replaced: None };
    for (case, answer) in [
        ("reserved", ReservationAnswer::Reserved(Box::new(new))),
        ("replaced", ReservationAnswer::Reserved(Box::new(replaced))),
        ("borrowed", ReservationAnswer::Reserved(Box::new(borrowed))),
        ("in_use", ReservationAnswer::InUse { is_reserved: true }),
        ("gone", ReservationAnswer::Gone),
        ("limit", ReservationAnswer::LimitReached("full".into())),
        ("found", ReservationAnswer::Found(vec![reserved_lock(), reserved_permit()])),
        ("not_found", ReservationAnswer::Found(Vec::new())),
        ("recorded", ReservationAnswer::Recorded),
    ] {
        vectors.answer(&format!("reservation/{case}"), auxiliary_answer(Ok(AuxiliaryAnswer::Reservation(answer))));
    }
    vectors.answer("reservation/denied", auxiliary_answer(Err(Refusal::Denied("no".into()))));
}

fn reservation_listings(vectors: &mut Vectors) {
    let next =
        AuxiliaryCall::Reservations { prefix: "a".into(), is_exact: true, after: Some((name("a"), SessionId(3))) };
    vectors.call("reservations", Extended::<Call, _>::Auxiliary(next));
    let first = AuxiliaryCall::Reservations { prefix: String::new(), is_exact: false, after: None };
    vectors.call("reservations/first", Extended::<Call, _>::Auxiliary(first));
    vectors.answer("reservations", auxiliary_answer(Ok(AuxiliaryAnswer::Reservations(page(reserved_lock())))));
}

fn auxiliary_answer(result: Result<AuxiliaryAnswer, Refusal>) -> Extended<Answer, Result<AuxiliaryAnswer, Refusal>> {
    Extended::Auxiliary(result)
}

fn reserved_lock() -> Reservation {
    Reservation {
        id: SessionId(200),
        name: name("a"),
        permit: None,
        slot: None,
        holder: "alice".into(),
        identity: "shop".into(),
        note: "freeze".into(),
        token: Some(TOKEN),
        borrower: None,
        since_ms: 1000,
        left_ms: Some(60_000),
        promised_ms: 62_012,
        is_forced: false,
    }
}

fn reserved_permit() -> Reservation {
    let size = PermitSize::new(300, 2).expect("a size");
    Reservation { id: SessionId(201), permit: Some(size), slot: Some(130), left_ms: None, ..reserved_lock() }
}

#[test]
fn the_published_vectors_match_the_encoded_messages() {
    check(FILE, &[sessions, status, commands, values_and_marks, watches, waits, runs, questions, permits]);
    check(OPERATOR_FILE, &[jobs, owners]);
    check(TRANSFER_FILE, &[transfers]);
    check(RESERVATION_FILE, &[reservation_calls, reservation_answers, reservation_listings]);
}

fn check(file: &str, parts: &[fn(&mut Vectors)]) {
    let mut vectors = Vectors(HEADER.to_owned());
    for add in parts {
        add(&mut vectors);
    }
    if env::var_os("PLUMERIA_WRITE_VECTORS").is_some() {
        fs::write(file, &vectors.0).expect("the vectors are written");
    }
    // Comments may differ, because they contain field names.
    let frames = |text: &str| text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(frames(&fs::read_to_string(file).expect("the file of vectors exists")), frames(&vectors.0));
}
