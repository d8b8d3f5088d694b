//! The lock table's memory use, measured at the allocator.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};

use lock_protocol::{
    ClientIdentity, Command, FencingToken, LockName, Mode, Open, Outcome, Request, RequestNumber, SessionId,
};
use lock_server::machine::{Limits, Machine, Op, Reply};
use rsm::StateMachine;

/// Wraps the system allocator and counts the bytes in use.
struct CountingAllocator;

static IN_USE_BYTES: AtomicUsize = AtomicUsize::new(0);

// SAFETY: each call is passed on unchanged, and the counter is not in the allocated memory.
#[expect(unsafe_code, reason = "GlobalAlloc is an unsafe trait; only this test uses it")]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        IN_USE_BYTES.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        IN_USE_BYTES.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const LOCKS: u64 = 100_000;
const MAX_BYTES: usize = 200;
/// Bytes that the limit on lock entries assumes for a place in a queue.
const PLACE_MAX_BYTES: usize = 1_500;

struct Client {
    machine: Machine,
    session: SessionId,
    op: u64,
}

impl Client {
    fn execute(&mut self, command: Command) -> Outcome {
        self.op += 1;
        let number = RequestNumber(self.op);
        let request = Request { number, command };
        let op = Op::Request { session: self.session, floor: number, request };
        match Reply::decode(&self.machine.apply(self.op, &op.encode())) {
            Ok(Reply::Outcome(outcome)) => outcome,
            other => panic!("no outcome: {other:?}"),
        }
    }

    /// Returns the memory used by a parked lock, and by the same lock after it is claimed, in bytes.
    fn parked_and_claimed_bytes(&mut self) -> [usize; 2] {
        let before = IN_USE_BYTES.load(Ordering::Relaxed);
        let session = self.session;
        [false, true].map(|claims| {
            for name in (LOCKS..LOCKS + LOCKS / 50).map(name) {
                let mut command = Command::Acquire { name: name.clone(), mode: Mode::Exclusive };
                if !claims {
                    self.execute(command);
                    command = Command::Release { name, token: FencingToken(self.op), requeue: None };
                }
                self.op += 1;
                let floor = RequestNumber(self.op);
                let request = Request { number: floor, command };
                let op = if claims {
                    Op::Claim { session, floor, request, digest: 1, quota: None }
                } else {
                    Op::Transfer { session, floor, request, digest: 1, within_ms: 1000, quota: None }
                };
                self.machine.apply(self.op, &op.encode());
            }
            (IN_USE_BYTES.load(Ordering::Relaxed) - before) / (LOCKS / 50) as usize
        })
    }

    /// Returns the memory used by the first waiter for a held lock, in bytes.
    fn place_bytes(&mut self) -> usize {
        let acquire =
            |client: &mut Client, at| client.execute(Command::Acquire { name: name(at), mode: Mode::Exclusive });
        for at in 0..LOCKS / 10 {
            acquire(self, at);
        }
        self.op += 1;
        let open = Open { nonce: self.op.into(), lease_ms: 60_000, identity: ClientIdentity::default() };
        self.machine.apply(self.op, &Op::Open(open).encode());
        self.session = SessionId(self.op);
        let before = IN_USE_BYTES.load(Ordering::Relaxed);
        for at in 0..LOCKS / 10 {
            assert_eq!(acquire(self, at), Outcome::Queued);
        }
        let waiting = IN_USE_BYTES.load(Ordering::Relaxed) - before;
        waiting / (LOCKS / 10) as usize
    }
}

/// Returns a 32-byte name.
fn name(at: u64) -> LockName {
    LockName::new(format!("volume-07/inode/{at:016}")).expect("a name")
}

#[test]
fn a_held_lock_needs_at_most_200_bytes_and_a_free_one_none() {
    let mut machine = Machine::new(Limits::default());
    let open = Op::Open(Open { nonce: 1, lease_ms: 60_000, identity: ClientIdentity::default() });
    machine.apply(1, &open.encode());
    let mut client = Client { machine, session: SessionId(1), op: 1 };
    let before = IN_USE_BYTES.load(Ordering::Relaxed);
    let mut tokens: Vec<FencingToken> = Vec::with_capacity(LOCKS as usize);
    let list_bytes = tokens.capacity() * size_of::<FencingToken>();
    for at in 0..LOCKS {
        match client.execute(Command::Acquire { name: name(at), mode: Mode::Exclusive }) {
            Outcome::Granted { token, .. } => tokens.push(token),
            other => panic!("not granted: {other:?}"),
        }
    }
    let held = IN_USE_BYTES.load(Ordering::Relaxed) - before - list_bytes;
    let per_lock = held / LOCKS as usize;
    println!("measured: {per_lock} bytes for each of {LOCKS} held locks");
    assert!((40..=MAX_BYTES).contains(&per_lock), "{per_lock} bytes for each held lock");
    for (at, token) in (0..LOCKS).zip(tokens) {
        let outcome = client.execute(Command::Release { name: name(at), token, requeue: None });
        assert_eq!(outcome, Outcome::Released { requeued: None });
    }
    let left = IN_USE_BYTES.load(Ordering::Relaxed).saturating_sub(before);
    assert!(left < 4096, "free locks still use {left} bytes");
    let [parked, claimed] = client.parked_and_claimed_bytes();
    println!("measured: {parked} bytes for each parked lock, and {claimed} after its claim");
    assert!(parked <= 8 * MAX_BYTES && (40..=MAX_BYTES).contains(&claimed), "{parked} and {claimed} bytes");
    let per_place = client.place_bytes();
    println!("measured: {per_place} bytes for each place in a queue");
    assert!(per_place <= PLACE_MAX_BYTES, "{per_place} bytes for each place in a queue");
}
