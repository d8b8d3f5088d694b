//! Kills and pauses the tellers of the example at random moments.

use std::sync::Arc;
use std::time::Duration;

use lock_journal::Journal;
use rustix::process::Signal;
use test_size::short_or_long;

use crate::bank::{ACCOUNTS, OPENING_BALANCE, balances};
use crate::client::Client;
use crate::setup::Setup;

const TELLERS: usize = 3;
const LEASE: Duration = Duration::from_millis(600);

/// A fault stops a bank for about a lease, so several banks run at a time.
pub(crate) fn kills_and_pauses_keep_the_sum_and_every_confirmed_transfer(setup: Setup) {
    let (banks, faults) = short_or_long((2, 6), (5, 200));
    let names: Vec<_> = (0..banks).map(|bank| format!("{}-{bank}", setup.name)).collect();
    let outputs: Vec<_> = std::thread::scope(|threads| {
        let runs: Vec<_> = names.iter().map(|name| threads.spawn(|| disturb(&setup, name, faults))).collect();
        runs.into_iter().map(|run| run.join().expect("no panic")).collect()
    });
    let confirmed: usize =
        names.iter().zip(&outputs).map(|(name, output)| setup.run(audit(&setup, name, output))).sum();
    eprintln!("{} kills and pauses, {confirmed} confirmed transfers", banks * faults);
}

/// Returns the output of all tellers.
fn disturb(setup: &Setup, bank: &str, faults: usize) -> Vec<String> {
    let start = || {
        let teller = Client::start(setup, bank, LEASE);
        teller.send("teller");
        teller
    };
    let sleep_up_to = |limit: Duration| std::thread::sleep(limit.mul_f64(rand::random()));
    let (mut tellers, mut output): (Vec<_>, Vec<String>) = ((0..TELLERS).map(|_| start()).collect(), Vec::new());
    for fault in 0..faults {
        // Every third fault does not wait for progress, so that it can hit a start or a replay.
        if fault % 3 == 2 {
            sleep_up_to(2 * LEASE);
        } else {
            output.extend(tellers.iter().flat_map(|teller| teller.lines.try_iter()));
            setup.wait_until("a transfer is confirmed", || {
                let known = output.len();
                output.extend(tellers.iter().flat_map(|teller| teller.lines.try_iter()));
                output[known..].iter().any(|line| line.starts_with("confirmed"))
            });
            sleep_up_to(Duration::from_millis(100));
        }
        let victim = rand::random_range(0..TELLERS);
        if fault % 2 == 0 {
            output.extend(tellers.swap_remove(victim).kill());
            tellers.push(start());
        } else {
            tellers[victim].signal(Signal::STOP);
            sleep_up_to(3 * LEASE);
            tellers[victim].signal(Signal::CONT);
        }
    }
    output.extend(tellers.into_iter().flat_map(Client::kill));
    output
}

/// Checks that the balances follow from the receipts that exist. Returns the number of confirmed transfers.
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
