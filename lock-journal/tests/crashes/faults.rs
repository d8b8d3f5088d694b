//! Kills and pauses the example's tellers at random moments.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_journal::Journal;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use test_size::short_or_long;

use crate::bank::{ACCOUNTS, OPENING_BALANCE, balances};
use crate::client::Client;
use crate::setup::{SHORT_LEASE, Setup};

const TELLERS: usize = 3;
/// The lease for the long run. The machine must not be overloaded, because a transfer starts over every time the lease
/// expires.
const SHORTEST_LEASE: Duration = Duration::from_millis(600);
/// Maximum time by which a pause exceeds the lease.
const PAUSE_BEYOND_LEASE: Duration = Duration::from_millis(1200);
/// Maximum time without a confirmed transfer.
const PROGRESS_DEADLINE: Duration = Duration::from_secs(180);

/// A fault stalls a bank for about one lease, so several banks run concurrently.
pub(crate) fn kills_and_pauses_preserve_the_total_and_every_confirmed_transfer(setup: Setup) {
    let (banks, faults) = short_or_long((3, 4), (5, 200));
    run_banks(&setup, banks, FaultPlan { faults, min_duration: Duration::ZERO }, || {});
}

/// The faults to inject into one bank.
#[derive(Clone, Copy)]
pub(crate) struct FaultPlan {
    /// Number of kills and pauses. More are injected if these take less than `min_duration`.
    pub(crate) faults: usize,
    pub(crate) min_duration: Duration,
}

/// Disturbs the banks, calls `heal`, and audits them.
pub(crate) fn run_banks(setup: &Setup, banks: usize, plan: FaultPlan, heal: impl FnOnce()) {
    let names: Vec<_> = (0..banks).map(|bank| format!("{}-{bank}", setup.name)).collect();
    let outputs: Vec<_> = std::thread::scope(|threads| {
        let banks = names.iter().zip(test_size::seed()..);
        let runs: Vec<_> =
            banks.map(|(name, seed)| threads.spawn(move || inject_faults(setup, name, plan, seed))).collect();
        runs.into_iter().map(|run| run.join().expect("no panic")).collect()
    });
    heal();
    let audits = names.iter().zip(&outputs).map(|(name, (_, output))| setup.run(audit(setup, name, output)));
    let confirmed: usize = audits.sum();
    let faults: usize = outputs.iter().map(|(faults, _)| faults).sum();
    eprintln!("{faults} kills and pauses, {confirmed} confirmed transfers");
}

/// Returns the number of faults, and the output of all tellers.
fn inject_faults(setup: &Setup, bank: &str, plan: FaultPlan, seed: u64) -> (usize, Vec<String>) {
    let end = Instant::now() + plan.min_duration;
    let lease = short_or_long(SHORT_LEASE, SHORTEST_LEASE);
    let start = || {
        let teller = Client::start(setup, bank, lease);
        teller.send("teller");
        teller
    };
    let mut random = StdRng::seed_from_u64(seed);
    let mut tellers: Vec<_> = (0..TELLERS).map(|_| start()).collect();
    let mut output: Vec<String> = Vec::new();
    let mut fault = 0;
    while fault < plan.faults || Instant::now() < end {
        let victim = random.random_range(0..TELLERS);
        let mut sleep_up_to = |limit: Duration| std::thread::sleep(limit.mul_f64(random.random()));
        // Every third fault does not wait for progress, so that it can hit a start or a replay.
        if fault % 3 == 2 {
            sleep_up_to(2 * lease);
        } else {
            output.extend(tellers.iter().flat_map(|teller| teller.lines.try_iter()));
            let known = output.len();
            let started = Instant::now();
            while !output[known..].iter().any(|line| line.starts_with("confirmed")) {
                assert!(
                    started.elapsed() < PROGRESS_DEADLINE,
                    "no transfer is confirmed: {}",
                    setup.run(describe_locks(setup, bank))
                );
                std::thread::sleep(Duration::from_millis(20));
                output.extend(tellers.iter().flat_map(|teller| teller.lines.try_iter()));
            }
            sleep_up_to(Duration::from_millis(100));
        }
        if fault % 2 == 0 {
            output.extend(tellers.swap_remove(victim).kill());
            tellers.push(start());
        } else {
            tellers[victim].signal(Signal::STOP);
            sleep_up_to(lease + PAUSE_BEYOND_LEASE);
            tellers[victim].signal(Signal::CONT);
        }
        fault += 1;
    }
    output.extend(tellers.into_iter().flat_map(Client::kill));
    (fault, output)
}

/// Describes what the tellers are waiting for.
async fn describe_locks(setup: &Setup, bank: &str) -> String {
    let client = setup.locks().connect().await.expect("a session");
    let mut locks = client.locks(bank).await.expect("an answer");
    locks.retain(|lock| !lock.waiters.is_empty());
    format!("{locks:?}, retained: {:?}", client.kept_page(None).await)
}

/// Checks that the balances match the existing receipts. Returns the number of confirmed transfers.
async fn audit(setup: &Setup, bank: &str, output: &[String]) -> usize {
    let journal = Journal::open(setup.locks(), Arc::clone(&setup.store), bank).await.expect("it opens");
    let receipts = |word| output.iter().filter_map(move |line| line.strip_prefix(word)).collect::<Vec<_>>();
    let mut expected = [OPENING_BALANCE; ACCOUNTS];
    for receipt in journal.read_all(receipts("started ")).await.expect("read").into_iter().flatten() {
        let numbers =
            str::from_utf8(&receipt).expect("text").split(' ').map(|number| number.parse().expect("a number"));
        let [from, to, amount]: [u8; 3] = numbers.collect::<Vec<_>>().try_into().expect("three numbers");
        expected[usize::from(from)] -= i64::from(amount);
        expected[usize::from(to)] += i64::from(amount);
    }
    let balances = balances(&journal).await.expect("read");
    assert_eq!(balances.iter().sum::<i64>(), [OPENING_BALANCE; ACCOUNTS].iter().sum::<i64>());
    assert_eq!(balances, expected);
    let confirmed = receipts("confirmed ");
    for (name, receipt) in confirmed.iter().zip(journal.read_all(&confirmed).await.expect("read")) {
        assert!(receipt.is_some(), "the confirmed transfer {name} is lost");
    }
    confirmed.len()
}
