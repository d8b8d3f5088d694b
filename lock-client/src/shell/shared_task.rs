//! A task that other threads can run for a moment, instead of waking the thread of its runtime.
//!
//! **No wake-up is lost.** A wake-up during a run makes the running thread poll the future again. Any
//! other wake-up reaches the task.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::{BoxFuture, FutureExt, poll_fn};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::task::coop::unconstrained;

/// Most polls in one run. If the future wants more, the task continues.
const POLLS_MAX: usize = 4;

const IDLE: u8 = 0;
const RUNNING: u8 = 1;
/// The future was woken during a run.
const WOKEN: u8 = 2;

/// A handle of such a task. It does not keep the task's future alive.
#[derive(Clone, Debug)]
pub(crate) struct SharedTask(Weak<Task>);

struct Task {
    /// `None` when it has ended.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    wakes: Arc<Wakes>,
    runtime: Handle,
}

#[derive(Default)]
struct Wakes {
    state: AtomicU8,
    task: AtomicWaker,
}

impl SharedTask {
    /// Spawns the future on the current runtime.
    pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> (Self, JoinHandle<()>) {
        let future = Mutex::new(Some(future.boxed()));
        let task = Arc::new(Task { future, wakes: Arc::default(), runtime: Handle::current() });
        let shared = SharedTask(Arc::downgrade(&task));
        let run = poll_fn(move |cx| {
            task.wakes.task.register(cx.waker());
            task.run(&mut task.future.lock(), || ())
        });
        (shared, tokio::spawn(run))
    }

    /// Calls `give_work`, which may wake the future. Then runs the future on this thread, unless it is
    /// running already.
    pub(crate) fn run_after(&self, give_work: impl FnOnce()) {
        // A runtime cannot be entered while the thread's variables are destroyed.
        let is_ending = Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed());
        let task = self.0.upgrade().filter(|_| !is_ending);
        let Some((task, mut future)) = task.as_ref().and_then(|task| Some((task, task.future.try_lock()?))) else {
            return give_work();
        };
        // The future's timers belong to its runtime, and it must not use up the budget of the caller's task.
        let _context = task.runtime.enter();
        let run = unconstrained(async { task.run(&mut future, give_work) });
        if run.now_or_never() == Some(Poll::Ready(())) {
            task.wakes.task.wake();
        }
    }
}

impl Task {
    fn run(&self, slot: &mut Option<BoxFuture<'static, ()>>, before: impl FnOnce()) -> Poll<()> {
        let state = &self.wakes.state;
        state.store(RUNNING, Ordering::SeqCst);
        before();
        let Some(future) = slot else { return Poll::Ready(()) };
        let waker = Waker::from(Arc::clone(&self.wakes));
        for _ in 0..POLLS_MAX {
            state.store(RUNNING, Ordering::SeqCst);
            if future.poll_unpin(&mut Context::from_waker(&waker)).is_ready() {
                *slot = None;
                return Poll::Ready(());
            }
            if state.swap(IDLE, Ordering::SeqCst) == RUNNING {
                return Poll::Pending;
            }
        }
        self.wakes.task.wake();
        Poll::Pending
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self
            .state
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |state| (state != IDLE).then_some(WOKEN))
            .is_err()
        {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::time::Duration;

    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;

    /// A task that adds the numbers that it receives.
    async fn adder() -> (SharedTask, JoinHandle<()>, UnboundedSender<usize>, Arc<AtomicUsize>) {
        let (numbers, mut received) = unbounded_channel();
        let sum = Arc::new(AtomicUsize::new(0));
        let of_task = Arc::clone(&sum);
        let (shared, task) = SharedTask::spawn(async move {
            while let Some(number) = received.recv().await {
                of_task.fetch_add(number, Ordering::SeqCst);
            }
        });
        tokio::task::yield_now().await;
        (shared, task, numbers, sum)
    }

    async fn assert_ends(task: JoinHandle<()>) {
        tokio::time::timeout(Duration::from_secs(10), task).await.expect("it ends").expect("without a panic");
    }

    #[tokio::test]
    async fn another_thread_does_the_work_and_later_wake_ups_reach_the_task() {
        let (shared, task, numbers, sum) = adder().await;
        std::thread::scope(|scope| drop(scope.spawn(|| shared.run_after(|| numbers.send(1).expect("it runs")))));
        assert_eq!(sum.load(Ordering::SeqCst), 1, "although the runtime's thread was blocked");
        numbers.send(2).expect("it runs");
        drop(numbers);
        assert_ends(task).await;
        assert_eq!(sum.load(Ordering::SeqCst), 3);
    }

    #[tokio::test]
    async fn the_task_ends_if_its_future_ends_on_another_thread() {
        let (shared, task, numbers, _) = adder().await;
        shared.run_after(|| drop(numbers));
        assert_ends(task).await;
    }

    #[tokio::test]
    async fn the_task_continues_a_future_that_wakes_itself_again_and_again() {
        let mut polls = 0;
        let (_shared, task) = SharedTask::spawn(poll_fn(move |cx| {
            polls += 1;
            cx.waker().wake_by_ref();
            if polls > 3 * POLLS_MAX { Poll::Ready(()) } else { Poll::Pending }
        }));
        assert_ends(task).await;
    }
}
