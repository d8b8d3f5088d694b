//! Jobs: local users that acquire semaphore permits and mark periods as done.
//!
//! Each job acts at random times, using whichever session its client has at that moment.

use lock_client::AcquireError;
use lock_client::cores::HeldPermit;
use lock_protocol::{
    BeginRun, EndRun, FencingToken, ForceRelease, LockName, Period, PermitSize, RunOutcome, Schedule, SetMark,
};
use lock_server::machine::Op;

use super::calls::{CallRequest, Caller};
use super::pending::Pending;
use super::teams::owner_of;
use super::{ClientRun, LockEvent};
use crate::simulator::dice::{Dice, MILLION};
use crate::simulator::invariants::{Check, Violation};
use crate::simulator::world::{Event, World};

/// Length of a period, in ms. The hosts' clocks differ by up to two periods.
const PERIOD_MS: u64 = 400;

/// Drawn once per run from its own random source. Probabilities are per million, for each action of a job.
#[derive(Clone, Debug)]
pub(crate) struct JobPlan {
    /// Number of jobs per client.
    pub(crate) jobs: usize,
    every_us: (u64, u64),
    semaphores: u64,
    /// Range of the requested limits.
    limits: (u64, u64),
    /// Probabilities that a job drops its permit, and that it stops waiting.
    drops: u64,
    gives_up: u64,
    /// Probability that an operator releases the job's permit by force.
    forces: u64,
    /// Probability that a user that has just acquired a lock tries to mark a period with it.
    pub(crate) marks: u64,
}

impl JobPlan {
    pub(crate) fn draw(seed: u64, clients: usize, has_teams: bool) -> JobPlan {
        let dice = &mut Dice::new(seed.rotate_left(13));
        let jobs = if dice.chance(if has_teams { 800_000 } else { 400_000 }) {
            dice.between((1, if clients > 5 { 1 } else { 3 }))
        } else {
            0
        };
        let limit = dice.between((1, 4));
        JobPlan {
            jobs: jobs as usize,
            every_us: (3_000, dice.log_uniform((20_000, 150_000))),
            semaphores: dice.between((1, 2)),
            limits: (limit, limit + *dice.pick(&[0, 0, 2])),
            drops: *dice.pick(&[10_000, 200_000, 800_000]),
            gives_up: *dice.pick(&[0, 10_000, 100_000]),
            forces: *dice.pick(&[0, 10_000, 100_000]),
            marks: if jobs > 0 { *dice.pick(&[if has_teams { 500_000 } else { 0 }, 200_000, 800_000]) } else { 0 },
        }
    }
}

/// What a job is doing in its client's current process.
#[derive(Debug, Default)]
pub(crate) struct Job {
    run: ClientRun,
    state: JobState,
}

#[derive(Debug, Default)]
enum JobState {
    #[default]
    Idle,
    Waits(LockName, Pending<Result<Option<HeldPermit>, AcquireError>>),
    Has {
        name: LockName,
        permit: HeldPermit,
        /// The true time until which the permit has reported being valid, in µs.
        guaranteed_until: u64,
    },
}

impl World {
    pub(super) fn begin_jobs(&mut self) {
        let jobs = self.plan.locks.jobs.jobs;
        self.locks.jobs = self.locks.clients.iter().map(|_| (0..jobs).map(|_| Job::default()).collect()).collect();
        for client in 0..self.locks.clients.len() {
            for job in 0..jobs {
                self.schedule_job(client, job);
            }
        }
    }

    fn schedule_job(&mut self, client: usize, job: usize) {
        let wait = self.feature_dice.log_uniform(self.plan.locks.jobs.every_us);
        self.schedule(wait, Event::Lock(LockEvent::Job { client, job }));
    }

    /// The jobs of the running processes, with their clients.
    fn live_jobs(&self) -> impl Iterator<Item = (usize, &JobState)> {
        let jobs =
            self.locks.jobs.iter().enumerate().flat_map(|(client, jobs)| jobs.iter().map(move |job| (client, job)));
        jobs.filter(|(client, job)| job.run == self.locks.clients[*client].run)
            .map(|(client, job)| (client, &job.state))
    }

    /// All jobs' permits, each with its client and the true time until which it is guaranteed.
    pub(crate) fn held_permits(&self) -> impl Iterator<Item = (usize, &HeldPermit, u64)> {
        self.live_jobs().filter_map(|(client, state)| match state {
            JobState::Has { permit, guaranteed_until, .. } => Some((client, permit, *guaranteed_until)),
            _ => None,
        })
    }

    pub(super) fn are_jobs_idle(&self) -> bool {
        self.live_jobs().all(|(_, state)| matches!(state, JobState::Idle))
    }

    /// Once the faults have ended, a job waits for its permit, drops it, and stops.
    pub(super) fn on_job(&mut self, client: usize, job: usize) -> Check {
        self.set_clocks(client);
        let plan = self.plan.locks.jobs.clone();
        let run = self.locks.clients[client].run;
        let before = std::mem::take(&mut self.locks.jobs[client][job]);
        // This block drops any permit or future that the job does not keep, before the client continues.
        let state = {
            let state = before.state;
            match state {
                _ if before.run != run => JobState::Idle,
                JobState::Idle if self.faults_enabled => self.job_acquires(client, &plan),
                JobState::Waits(..) if self.faults_enabled && self.feature_dice.chance(plan.gives_up) => {
                    self.invariants.counters.hit("permits given up");
                    JobState::Idle
                }
                JobState::Has { .. } if !self.faults_enabled || self.feature_dice.chance(plan.drops) => JobState::Idle,
                state => state,
            }
        };
        self.advance_job(client, job, Job { run, state })
    }

    fn job_acquires(&mut self, client: usize, plan: &JobPlan) -> JobState {
        let dice = &mut self.feature_dice;
        // These names are also used for locks, which must not matter.
        let name = LockName::new(format!("lock/{}", dice.below(plan.semaphores))).expect("a short text");
        let limit = dice.between(plan.limits);
        let weight = if dice.chance(300_000) { dice.between((1, limit)) } else { 1 };
        let size = PermitSize::new(limit as u32, weight as u32).expect("within the limit");
        let wait = dice.chance(800_000);
        self.locks.clients[client].opened().map_or(JobState::Idle, |opened| {
            JobState::Waits(name.clone(), Pending::new(opened.session.acquire_permit(&name, size, wait)))
        })
    }

    /// Every other job asks how long its permit is valid, and relies on the answer.
    fn advance_job(&mut self, client: usize, number: usize, mut job: Job) -> Check {
        if let JobState::Has { name, permit, guaranteed_until } = &mut job.state {
            let now = self.now;
            let clock = &self.locks.clients[client].clock;
            let left_ns = if number.is_multiple_of(2) { permit.valid_for().as_nanos() as u64 } else { 0 };
            if left_ns > 0 {
                *guaranteed_until = now + clock.time_until(now, clock.read(now).boot_ns + left_ns);
            }
            if self.feature_dice.chance(self.plan.locks.jobs.forces) {
                let now = self.feature_dice.chance(self.plan.locks.others.force_now);
                let force = ForceRelease { name: name.clone(), token: permit.token, now };
                self.call(Caller::Operator, CallRequest::Op(Op::ForcePermit(force)));
            }
        }
        if self.faults_enabled || !matches!(job.state, JobState::Idle) {
            self.schedule_job(client, number);
        }
        self.locks.jobs[client][number] = job;
        self.advance_client(client)
    }

    /// Polls the futures of the client's jobs, and returns whether any was answered.
    pub(super) fn poll_jobs(&mut self, client: usize) -> Result<bool, Violation> {
        let run = self.locks.clients[client].run;
        let mut is_answered = false;
        for job in self.locks.jobs.get_mut(client).into_iter().flatten().filter(|job| job.run == run) {
            let JobState::Waits(name, pending) = &mut job.state else { continue };
            let Some(answer) = pending.poll() else { continue };
            is_answered = true;
            job.state = match answer {
                Ok(Some(mut permit)) => {
                    permit.set_outage_grace(self.plan.locks.grace(self.now));
                    JobState::Has { name: name.clone(), permit, guaranteed_until: 0 }
                }
                Ok(None) | Err(_) => JobState::Idle,
            };
        }
        if is_answered {
            self.check_permits()?;
        }
        Ok(is_answered)
    }

    /// Called when a user receives a guard. Sometimes tries to mark the current period according to its host's clock.
    pub(super) fn user_marks(&mut self, client: usize, name: &LockName, token: FencingToken) {
        let marks = self.plan.locks.jobs.marks;
        let is_wanted = marks > 0 && self.faults_enabled && self.feature_dice.chance(marks);
        if !is_wanted {
            return;
        }
        let Some(session) = self.locks.clients[client].session() else { return };
        let started_ms = self.now / 1_000 + self.feature_dice.below(2 * PERIOD_MS);
        let name = name.clone();
        let number = self.feature_dice.number();
        // Some hosts use different schedules.
        let (length_ms, offset_ms) = match self.plan.locks.teams.as_ref().map(|_| number % 8) {
            Some(0..3) => (PERIOD_MS / 10, 0),
            Some(3) => (PERIOD_MS, PERIOD_MS / 4),
            Some(4) => (4 * PERIOD_MS, 0),
            _ => (PERIOD_MS, 0),
        };
        let from_ms = started_ms - started_ms % length_ms + offset_ms;
        let period = Period::new(from_ms, from_ms + length_ms).expect("a short period");
        let mark = SetMark { session, name, token, number, period, started_ms, only_check: false };
        let op = match self.plan.locks.teams {
            Some(_) => Op::BeginRun {
                run: draw_run(&mut self.feature_dice, mark),
                owner: owner_of(client),
                quota: self.locks.rules.quota.marks,
            },
            None => Op::SetMark(mark),
        };
        self.call(Caller::Publisher, CallRequest::Op(op));
    }

    /// Reports zero, one or two outcomes for a run, which may have lost its lock by then.
    pub(super) fn end_run(&mut self, SetMark { session, name, number, .. }: SetMark) {
        for _ in 0..self.feature_dice.below(3) {
            let outcome = *self.feature_dice.pick(&[RunOutcome::Succeeded, RunOutcome::Failed { status: Some(1) }]);
            let end = EndRun { session, name: name.clone(), number, outcome, ended_ms: self.now / 1_000 };
            self.call(Caller::Publisher, CallRequest::Op(Op::EndRun(end)));
        }
    }
}

fn draw_run(dice: &mut Dice, mark: SetMark) -> BeginRun {
    let schedule =
        Schedule { expression: "* * * * *".into(), time_zone: "UTC".into(), next_start_ms: mark.period.until_ms() };
    BeginRun {
        mark: SetMark { only_check: dice.chance(MILLION / 10), ..mark },
        schedule: dice.chance(MILLION / 2).then_some(schedule),
        marks_on_success: dice.chance(MILLION / 2),
        reports_end: dice.chance(MILLION / 2),
    }
}
