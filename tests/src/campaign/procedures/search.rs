//! Runs each sequence in its own process, and shrinks a sequence that fails.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use futures::{StreamExt, stream};
use tokio::process::Command;
use tokio::time::Instant;

use super::sequence::{STEP_PREFIX, Sequence};
use super::site;
use super::step::{Action, FIXED_SEQUENCES, Step, join_with_commas};
use crate::campaign::space::NamespaceFeatures;
use crate::campaign::testbed::Testbed;
use crate::lab::{Checked, Failure, wrong};
use crate::simulator::dice::Dice;

/// Settings of the random operator.
#[derive(Debug, Args)]
pub struct RandomOperator {
    /// Number of random sequences.
    #[arg(long, default_value_t = 1)]
    sequences: u64,
    /// Procedures in each random sequence. The setup and the faults do not count.
    #[arg(long, default_value_t = 10)]
    procedures: usize,
    /// Seed of the first random sequence. Each following one uses the next number. Random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// Also run the fixed sequences.
    #[arg(long)]
    fixed: bool,
    /// Run this sequence instead of random ones, for example setup:3,grow,restore.
    #[arg(long, value_delimiter = ',')]
    steps: Vec<Step>,
    /// Number of sequences that run at the same time. Lower it on a busy machine, or clients may time out.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    at_once: u8,
    /// Minutes after which no further attempt begins to shorten the first failed sequence.
    #[arg(long, default_value_t = 10)]
    shrink_minutes: u32,
    /// Folder with lock-server and lockctl.
    #[arg(long, default_value = "target/debug")]
    programs: PathBuf,
    /// The same of the previous version, as tests/upgrades/build prints it. Upgrades need it.
    #[arg(long)]
    earlier: Option<PathBuf>,
    /// Directory for the transcript, the history and the logs of failed sequences.
    #[arg(long, default_value = "target/campaign-failures")]
    evidence: PathBuf,
    /// Keep these files also for sequences that pass.
    #[arg(long)]
    keep: bool,
    /// Run one sequence in this process, and print its transcript.
    #[arg(long, hide = true)]
    pub child: bool,
}

struct Outcome {
    /// Steps that have begun. There are none if namespaces are unavailable.
    steps: Vec<Step>,
    failure: Option<String>,
    evidence: PathBuf,
}

impl Outcome {
    /// The failure message, without its details.
    fn symptom(&self) -> Option<&str> {
        self.failure.as_deref()?.split([':', ',']).next()
    }
}

impl RandomOperator {
    /// Runs the sequences. A child needs the `space`.
    ///
    /// # Errors
    /// Fails if a sequence fails or cannot be started.
    pub async fn run(&self, space: Option<NamespaceFeatures>) -> Result<(), String> {
        let outcome = match space {
            Some(space) => Box::pin(self.run_here(space)).await,
            None if self.child => Ok(()),
            None => Box::pin(self.search()).await,
        };
        outcome.map_err(|(Failure::Wrong(what) | Failure::Disturbed(what))| what)
    }

    /// The name of each sequence, and the flag that selects it.
    fn plan(&self) -> Vec<(String, String)> {
        let first = self.seed.unwrap_or_else(|| rand::random_range(0..1_000_000_000));
        let seeds = (0..self.sequences).map(|index| first.wrapping_add(index));
        let mut plan = match self.steps.as_slice() {
            [] => seeds.map(|seed| (format!("seed-{seed}"), format!("--seed={seed}"))).collect(),
            steps => vec![("steps".into(), format!("--steps={}", join_with_commas(steps)))],
        };
        if self.fixed {
            plan.extend(FIXED_SEQUENCES.map(|(name, steps)| (name.into(), format!("--steps={steps}"))));
        }
        plan
    }

    async fn search(&self) -> Checked<()> {
        if self.earlier.is_none() {
            println!("excluded: the procedures upgrade, go-back and finish-upgrade (no --earlier)");
        }
        let runs = self.plan().into_iter().map(|(name, flag)| async move {
            let began = Instant::now();
            (self.run_child(&name, &flag).await, name, began.elapsed().as_secs())
        });
        let mut runs = stream::iter(runs).buffer_unordered(self.at_once.into());
        let mut passed = 0;
        let mut failed = Vec::new();
        let mut counts = BTreeMap::<Action, u64>::new();
        while let Some((outcome, name, seconds)) = runs.next().await {
            let mut outcome = outcome?;
            let steps = join_with_commas(&outcome.steps);
            if outcome.failure.is_none() && has_skipped_a_step(&name, &steps) {
                outcome.failure = Some("a fixed sequence has skipped a step".into());
            }
            if let Some(what) = &outcome.failure {
                println!("VIOLATED: {name}: {what}\nsteps: {steps}\nevidence: {}", outcome.evidence.display());
                failed.push(outcome);
            } else if outcome.steps.is_empty() {
                println!("SKIPPED: the operator's sequence {name} (namespaces cannot be made here)");
            } else {
                println!("{name}: passed in {seconds} s: {steps}");
                passed += 1;
                for step in &outcome.steps {
                    *counts.entry(step.action).or_default() += 1;
                }
            }
        }
        let procedures: u64 = counts.iter().filter(|(action, _)| action.is_procedure()).map(|(_, count)| count).sum();
        let counts: Vec<_> = counts.iter().map(|(action, count)| format!("{action} {count}")).collect();
        println!("operator: {passed} sequences with {procedures} procedures passed ({})", counts.join(", "));
        let Some(first) = failed.first() else { return Ok(()) };
        let until = Instant::now() + Duration::from_secs(60) * self.shrink_minutes;
        let shortest = shrink(first.steps.clone(), async |steps: &[Step]| {
            (Instant::now() < until).then_some(())?;
            let outcome = self.run_child("shrunk", &format!("--steps={}", join_with_commas(steps))).await.ok()?;
            println!("shrinking: {}: {}", join_with_commas(steps), outcome.symptom().unwrap_or("passed"));
            (outcome.symptom() == first.symptom()).then_some(outcome.steps)
        });
        println!("the shortest failed sequence: tests/scripts/operator --steps {}", join_with_commas(shortest.await));
        wrong(format!("{} of the operator's sequences failed", failed.len()))
    }

    async fn run_child(&self, name: &str, flag: &str) -> Checked<Outcome> {
        fs::create_dir_all(&self.evidence)?;
        let evidence = tempfile::TempDir::with_prefix_in(format!("operator-{name}-"), &self.evidence)?.keep();
        let transcript = evidence.join("transcript.txt");
        // Linux divides CPU time between sessions first. In a shared session, a busy sequence would starve the others.
        let mut command = Command::new("setsid");
        command.arg(std::env::current_exe()?);
        command.args(["operator", "--child", flag, &format!("--procedures={}", self.procedures)]);
        command.arg("--programs").arg(&self.programs).arg("--evidence").arg(&evidence);
        command.args(self.earlier.iter().flat_map(|directory| ["--earlier".as_ref(), directory.as_os_str()]));
        command.stdin(Stdio::null()).stdout(fs::File::create(&transcript)?).stderr(Stdio::piped());
        let output = command.kill_on_drop(true).spawn()?.wait_with_output().await?;
        let transcript = fs::read_to_string(transcript)?;
        let steps = transcript.lines().filter_map(|line| line.strip_prefix(STEP_PREFIX)?.parse().ok()).collect();
        let complaint = String::from_utf8_lossy(&output.stderr);
        let failure = (!output.status.success()).then(|| complaint.trim().trim_start_matches("campaign: ").to_owned());
        if failure.is_none() && !self.keep {
            fs::remove_dir_all(&evidence)?;
        }
        Ok(Outcome { steps, failure, evidence })
    }

    async fn run_here(&self, space: NamespaceFeatures) -> Checked<()> {
        site::create(space, &self.programs, self.earlier.as_deref()).await?;
        let mut sequence = Sequence::new(Testbed::in_namespaces(space, 0)?, self.earlier.is_some());
        let taken = self.take_steps(&mut sequence).await;
        if let Err(failure) = &taken {
            site::log_line(&failure.to_string());
            // Only for the transcript.
            drop(site::run("lockctl status --wide").await);
        }
        // A lock with two holders is more important to report than the step that failed.
        let judged = sequence.check_results().await;
        sequence.save_evidence(&self.evidence)?;
        judged.and(taken)
    }

    async fn take_steps(&self, sequence: &mut Sequence) -> Checked<()> {
        let mut dice = Dice::new(self.seed.unwrap_or_default());
        let (first, mut left) = match self.steps.as_slice() {
            [] => (Step::draw_setup(&mut dice), self.procedures),
            steps => (steps.to_vec(), 0),
        };
        for step in first {
            sequence.perform(step).await?;
        }
        while left > 0 {
            let step = Step::draw(&mut dice);
            left -= usize::from(sequence.perform(step).await? && step.action.is_procedure());
        }
        sequence.check_survives_each_member_down().await
    }
}

/// Whether this is a fixed sequence that only ran in part, and would therefore pass without testing its case.
fn has_skipped_a_step(name: &str, taken: &str) -> bool {
    !taken.is_empty() && FIXED_SEQUENCES.iter().any(|(fixed, steps)| *fixed == name && *steps != taken)
}

/// Removes progressively shorter runs of steps, until every remaining step is needed. The setup is always kept.
///
/// If a sequence fails in the same way, `attempt` returns the steps that it started.
async fn shrink(mut steps: Vec<Step>, attempt: impl AsyncFn(&[Step]) -> Option<Vec<Step>>) -> Vec<Step> {
    let mut width = steps.len().div_ceil(2);
    while width > 0 {
        let mut start = 0;
        let before = steps.len();
        while start < steps.len() {
            let stays =
                |(step, at): &(Step, usize)| step.action == Action::Setup || !(start..start + width).contains(at);
            let shorter: Vec<Step> = steps.iter().copied().zip(0..).filter(stays).map(|(step, _)| step).collect();
            if shorter.len() < steps.len()
                && let Some(failed) = attempt(&shorter).await
            {
                steps = failed;
            } else {
                start += width;
            }
        }
        if width > 1 || steps.len() == before {
            width /= 2;
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fixed_sequence_must_take_each_of_its_steps() {
        let (name, steps) = FIXED_SEQUENCES[0];
        assert!(has_skipped_a_step(name, steps.rsplit_once(',').unwrap().0));
        assert!(!has_skipped_a_step(name, steps) && !has_skipped_a_step("seed-1", "setup:3"));
    }

    #[test]
    fn a_failed_sequence_shrinks_to_its_setup_and_the_steps_that_cause_the_failure() {
        let steps = "with-ring,setup:3,kill:4,grow,renew,restart,shrink:7,restore:2,back-up";
        let steps = steps.split(',').map(|step| step.parse().unwrap()).collect();
        let attempt = async |steps: &[Step]| {
            let has = |action| steps.iter().any(|step| step.action == action);
            (has(Action::Grow) && has(Action::Restore)).then(|| steps.to_vec())
        };
        let shortest = crate::program::runtime().unwrap().block_on(shrink(steps, attempt));
        assert_eq!(join_with_commas(shortest), "setup:3,grow,restore:2");
    }
}
