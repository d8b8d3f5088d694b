//! Decides when each suite starts.
//!
//! Suites start in the order of the table. Most tests wait for processes and timers, so a suite can go into a lane,
//! whose threads run it while the main thread continues with the next suite.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, Scope, ScopedJoinHandle};

use crate::arguments::Arguments;
use crate::run::Run;
use crate::table::{ALONE, SHARED, Suite, Table};

/// Niceness of a build that runs alongside tests, whose members have heartbeat deadlines.
const BACKGROUND_BUILD_NICENESS: u8 = 10;

/// Runs everything that the arguments select, and returns once it has all finished.
pub(crate) fn run_suites(run: &Run<'_>, table: &Table, arguments: &Arguments<'_>) {
    thread::scope(|scope| {
        let mut lanes = Lanes { scope, open: BTreeMap::new(), shared_threads: arguments.suites_at_once };
        for selection in &arguments.cargo_selections {
            lanes.add(SHARED, move || run.execute(&run.selection_job(selection)));
        }

        for suite in &table.suites {
            // The wait also protects the later suites, so it applies even if this one is not selected.
            for lane in &suite.after {
                lanes.wait_for(lane);
            }
            if arguments.suites.iter().all(|selected| selected.name != suite.name) {
                continue;
            }
            match suite.lane.as_str() {
                ALONE => {
                    lanes.wait_for(SHARED);
                    build_and_run(run, suite);
                }
                SHARED => {
                    // The main thread builds, so the jobs of earlier suites keep all threads of the lane.
                    let nice = if lanes.open.contains_key(SHARED) { BACKGROUND_BUILD_NICENESS } else { suite.nice };
                    for job in run.prepare(suite, nice) {
                        lanes.add(SHARED, move || run.execute(&job));
                    }
                }
                background => lanes.add(background, move || build_and_run(run, suite)),
            }
        }
    });
}

fn build_and_run(run: &Run<'_>, suite: &Suite) {
    for job in run.prepare(suite, suite.nice) {
        run.execute(&job);
    }
}

type Task<'scope> = Box<dyn FnOnce() + Send + 'scope>;

struct Lanes<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    open: BTreeMap<String, Lane<'scope>>,
    shared_threads: usize,
}

/// A task queue and its worker threads, which exit once the queue has been dropped and drained.
struct Lane<'scope> {
    queue: Sender<Task<'scope>>,
    threads: Vec<ScopedJoinHandle<'scope, ()>>,
}

impl<'scope> Lanes<'scope, '_> {
    fn add(&mut self, name: &str, task: impl FnOnce() + Send + 'scope) {
        let threads = if name == SHARED { self.shared_threads } else { 1 };
        let lane = self.open.entry(name.to_owned()).or_insert_with(|| Lane::open(self.scope, threads));
        lane.queue.send(Box::new(task)).expect("the threads of an open lane receive");
    }

    fn wait_for(&mut self, name: &str) {
        let Some(Lane { queue, threads }) = self.open.remove(name) else { return };
        drop(queue);
        for thread in threads {
            thread.join().expect("no task panics");
        }
    }
}

impl<'scope> Lane<'scope> {
    fn open(scope: &'scope Scope<'scope, '_>, thread_count: usize) -> Self {
        let (queue, tasks) = mpsc::channel();
        let tasks = Arc::new(Mutex::new(tasks));
        let mut threads = Vec::new();
        for _ in 0..thread_count {
            let tasks = Arc::clone(&tasks);
            threads.push(scope.spawn(move || {
                while let Some(task) = next_task(&tasks) {
                    task();
                }
            }));
        }
        Lane { queue, threads }
    }
}

/// A separate function, so that the mutex is released before the task runs.
fn next_task<'scope>(tasks: &Mutex<Receiver<Task<'scope>>>) -> Option<Task<'scope>> {
    tasks.lock().expect("no thread panics while it receives").recv().ok()
}
