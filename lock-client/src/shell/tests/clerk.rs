//! The clerk in a schedule. It carries requests and notices between the client and a model of the server, and advances
//! the clock. It also acts as another client that wants the same lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lock_protocol::{Command, FencingToken, Mode, Notice, Renewed, Request, RequestNumber};
use shuttle::future::{block_on, yield_now};
use shuttle::rand::{Rng, thread_rng};

use super::users::Bench;
use super::{LEASE_MS, name};
use crate::core::cache::tests::interleavings::{Notice as Told, Server};
use crate::core::session_events::{Stage, on_notices, on_outcomes, on_renewed, on_time};
use crate::core::shared_session::{LockTable, SharedSession};
use crate::shell::clock::Clocks;

/// The two clients' numbers in the server model.
pub(super) const OURS: usize = 0;
const OTHERS: usize = 1;

pub(super) struct Clerk {
    bench: Arc<Bench>,
    /// The number of the other client's last request.
    other_number: u64,
    /// The request that released each grant.
    releases: BTreeMap<FencingToken, RequestNumber>,
    /// Grants that an operator ended, as far as the client has been notified.
    forced: BTreeSet<FencingToken>,
    suspended: bool,
}

impl Clerk {
    pub(super) fn new(bench: Arc<Bench>) -> Self {
        Clerk { bench, other_number: 0, releases: BTreeMap::new(), forced: BTreeSet::new(), suspended: false }
    }

    /// Takes some random steps, and then does whatever is needed for every user to finish.
    pub(super) fn run(mut self, steps: usize) {
        block_on(async {
            for _ in 0..steps {
                self.random_step();
                yield_now().await;
            }
            loop {
                self.heal();
                if self.bench.users_left() == 0 && self.is_quiescent() {
                    return;
                }
                let inbox = &self.bench.shared.inbox;
                inbox.changed.notified().await;
                inbox.take(drop);
            }
        });
    }

    fn random_step(&mut self) {
        match thread_rng().gen_range(0..16) {
            0..4 => drop(self.exchange(false)),
            4 => drop(self.exchange(true)),
            5..8 => self.notify(),
            8..10 => self.other_acquires(),
            10 => self.other_releases(),
            11 => self.expire_lease(),
            12 => self.renew(),
            13 => self.bench.parts.locks.sweep(),
            14 => self.force(),
            _ if self.bench.server_ends() => self.server_ends(),
            _ => self.bench.shared.outbox.lock().queued.resend_if(|_| true),
        }
    }

    fn heal(&mut self) {
        let mut runs_out = self.suspended;
        for token in self.bench.take_waiting_for_loss() {
            runs_out |= thread_rng().gen_range(0..2) == 0 || !self.force_release_ours(token);
        }
        if runs_out {
            if !self.suspended {
                self.expire_lease();
            }
            self.renew();
        }
        if self.bench.server_ends() {
            self.server_ends();
        }
        self.bench.shared.outbox.lock().queued.resend_if(|_| true);
        loop {
            self.other_releases();
            let news = self.server(|server| server.notices().into_iter().any(|(client, _)| client == OURS));
            if news {
                self.notify();
            }
            if !self.exchange(false) {
                return;
            }
        }
    }

    /// Whether the session has ended, or is in use and has nothing to send.
    fn is_quiescent(&self) -> bool {
        let over = self.bench.shared.is_over();
        over || (!self.bench.shared.outbox.lock().has_unsent() && self.bench.shared.ending_error().is_none())
    }

    fn server<R>(&self, act: impl FnOnce(&mut Server) -> R) -> R {
        act(&mut self.bench.server.lock().expect("a thread that panics fails the whole schedule"))
    }

    /// Sends one submission. If `lose` is true, the answer is lost, and the requests go back to the
    /// outbox. Returns false if there was nothing to send.
    fn exchange(&mut self, lose: bool) -> bool {
        let shared = Arc::clone(&self.bench.shared);
        let taken = shared.outbox.lock().take();
        let Some(batch) = taken else { return false };
        for request in &batch.requests {
            self.check_release(request);
        }
        let outcomes = self.server(|server| batch.requests.iter().map(|one| server.execute(OURS, one)).collect());
        if lose {
            shared.outbox.lock().on_disconnected();
            shared.outbox.lock().queued.resend_if(|_| true);
        } else {
            shared.outbox.lock().on_answered(batch.id);
            on_outcomes(&*self.bench.parts, batch.requests, outcomes);
        }
        true
    }

    /// A grant is released by one request, which may be sent several times. A forced release may be confirmed by two
    /// requests, because the client may forget the lock in between.
    fn check_release(&mut self, request: &Request) {
        if let Command::Release { token, .. } = request.command
            && !self.forced.contains(&token)
        {
            let first = *self.releases.entry(token).or_insert(request.number);
            assert_eq!(first, request.number, "grant {token} is released twice");
        }
    }

    /// Delivers all notices that follow from the server's state.
    fn notify(&mut self) {
        let notices = self.server(|server| server.notices());
        let ours = notices.into_iter().filter(|(client, _)| *client == OURS).map(|(_, notice)| match notice {
            Told::Granted { number, token, others_waiting } => {
                let acquire = RequestNumber(number);
                let token = FencingToken(token);
                Notice::Granted { name: name(), acquire, token, others_waiting }
            }
            Told::Revoke { token, target } => Notice::Revoke { name: name(), token: FencingToken(token), target },
            Told::Forced { token } => Notice::Forced { name: name(), token: FencingToken(token) },
        });
        let ours: Vec<Notice> = ours.collect();
        self.forced.extend(ours.iter().filter_map(|notice| match notice {
            Notice::Forced { token, .. } => Some(*token),
            _ => None,
        }));
        on_notices(&*self.bench.parts, ours);
    }

    fn other_acquires(&mut self) {
        self.other_number += 1;
        let mode = if thread_rng().gen_range(0..2) == 0 { Mode::Shared } else { Mode::Exclusive };
        let command = Command::Acquire { name: name(), mode };
        let request = Request { number: RequestNumber(self.other_number), command };
        self.server(|server| server.execute(OTHERS, &request));
    }

    fn other_releases(&mut self) {
        self.server(|server| server.end(OTHERS));
    }

    /// The lease runs out, and a timer notices it.
    fn expire_lease(&mut self) {
        self.advance(LEASE_MS);
        on_time(&*self.bench.parts, self.now());
        self.bench.oracle.on_term_end(self.bench.shared.lease.term());
        self.suspended = true;
    }

    /// A keep-alive is answered. Sometimes the lease has already run out without a timer noticing.
    fn renew(&mut self) {
        let shared = &self.bench.shared;
        if thread_rng().gen_range(0..4) == 0 {
            self.advance(LEASE_MS);
        }
        let floor = shared.outbox.lock().floor();
        let keep_alive = shared.session.lock().keep_alive(self.now(), floor);
        on_renewed(
            &*self.bench.parts,
            self.now(),
            Renewed { stamp: keep_alive.stamp, notices: Vec::new(), more: false },
        );
        self.suspended = false;
    }

    fn force(&mut self) {
        self.server(|server| {
            if !server.holders.is_empty() {
                server.force(0);
            }
        });
        // Do this before the next grant, because the server blocks the lock until the client confirms.
        self.notify();
    }

    /// Forcibly releases this grant of the client's. Returns false if the client has no such grant.
    fn force_release_ours(&mut self, token: FencingToken) -> bool {
        let is_forced = self.server(|server| {
            let which = server.holders.iter().position(|holder| (holder.0, holder.3) == (OURS, token.0));
            which.map(|which| server.force(which)).is_some()
        });
        self.notify();
        is_forced
    }

    /// The server ends the session after the lease has run out on the client.
    fn server_ends(&mut self) {
        self.advance(LEASE_MS);
        if let Some(local) = self.bench.parts.locks.table.find("l") {
            self.bench.oracle.assert_all_invalid(&local);
        }
        self.server(|server| server.end(OURS));
        self.bench.parts.end(Stage::Lost);
    }

    fn advance(&self, ms: u64) {
        let now = self.now();
        let boot_ns = now.boot_ns + ms * 1_000_000;
        let real_ns = now.real_ns + ms * 1_000_000;
        self.bench.shared.lease.clock.set(Clocks { boot_ns, real_ns });
    }

    fn now(&self) -> Clocks {
        self.bench.shared.lease.clock.now()
    }
}
