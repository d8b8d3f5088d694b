//! Compares a single client of two releases, with each release's `lockctl bench` and `lock-server`.

use std::path::Path;

use serde::Deserialize;
use tokio::process::Command;

use super::outage::anywhere;
use super::run::{Scale, start};
use super::table::Outcome;
use plumeria_tests::lab::{Checked, Failure, wrong};

/// The releases take turns, so that both meet the same state of the machine. Single rounds differ by more than the
/// tolerance.
const ROUNDS: usize = 11;
/// Length of each measurement of `lockctl bench`.
const DURATION: &str = "--duration=700ms";
/// Share by which the new release may be slower.
const TOLERANCE: f64 = 0.1;
const GAP_MAX_MS: f64 = 50.0;

/// Part of the output of `lockctl bench --json`.
#[derive(Debug, Deserialize)]
struct Figures {
    uncached_us: Latency,
    hand_overs_per_s: f64,
    fail_over_gap_ms: f64,
}

#[derive(Debug, Deserialize)]
struct Latency {
    p50: f64,
}

/// Measures the programs of two folders.
///
/// # Errors
/// A program failed. A missed goal is not an error.
pub async fn run_one_client(scale: &Scale, former: &Path, new: &Path) -> Checked<Vec<Outcome>> {
    let (mut of_former, mut of_new) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        of_former.push(bench(scale, former).await?);
        of_new.push(bench(scale, new).await?);
    }
    let medians = |figure: fn(&Figures) -> f64| {
        let (before, now) = (of_former.iter().map(figure), of_new.iter().map(figure));
        let ratios = now.clone().zip(before.clone()).map(|(now, before)| now / before);
        (median(before), median(now), median(ratios))
    };
    let (before, now, ratio) = medians(|figures| figures.uncached_us.p50);
    let latency = Outcome::new(
        "one client, acquire from the servers",
        format!("at most {} × the former release", 1.0 + TOLERANCE),
        format!("{ratio:.2} ×; {now:.0} µs (former release: {before:.0} µs)"),
        ratio <= 1.0 + TOLERANCE,
    );
    let (before, now, ratio) = medians(|figures| figures.hand_overs_per_s);
    let hand_overs = Outcome::new(
        "hand-overs of one lock between 8 clients",
        format!("at least {} × the former release", 1.0 - TOLERANCE),
        format!("{ratio:.2} ×; {now:.0} /s (former release: {before:.0} /s)"),
        ratio >= 1.0 - TOLERANCE,
    );
    let (before, now, ratio) = medians(|figures| figures.fail_over_gap_ms);
    let fail_over = Outcome::new(
        "one client, SIGKILL of the primary",
        format!("served within {GAP_MAX_MS} ms"),
        format!("{ratio:.2} ×; {now:.0} ms (former release: {before:.0} ms)"),
        now <= GAP_MAX_MS,
    );
    Ok(vec![latency, hand_overs, fail_over])
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn bench(scale: &Scale, programs: &Path) -> Checked<Figures> {
    let cluster = start(&programs.join("lock-server"), scale.log_mib, |_| Ok(()))?;
    cluster.agree(&anywhere()).await?;
    let mut command = Command::new(programs.join("lockctl"));
    command.arg(format!("--endpoints={}", cluster.endpoints().join(",")));
    let output = command.args(["bench", "--json", "--kill-primary", DURATION]).kill_on_drop(true).output().await?;
    if !output.status.success() {
        return wrong(format!("{:?} failed: {}", command.as_std(), String::from_utf8_lossy(&output.stderr)));
    }
    serde_json::from_slice(&output.stdout).map_err(|error| Failure::Wrong(format!("the output of lockctl: {error}")))
}
