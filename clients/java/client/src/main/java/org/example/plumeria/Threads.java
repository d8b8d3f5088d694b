package org.example.plumeria;

import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;

/** The threads shared by all clients. They are platform threads, and do not keep the JVM alive. */
final class Threads {
    /**
     * Completes the application's futures. An action can wait for another future, so a fixed-size pool could deadlock.
     */
    static final Executor CALLBACKS = growingPool(named("callback"));
    /** A logger can block, so it has a thread of its own. */
    static final Executor LOGS = pool(1, named("log"));
    /** Opens connections, reads links, and makes the calls on spare connections. */
    static final Executor CONNECTIONS = retrying(new ThreadPoolExecutor(
            0, Integer.MAX_VALUE, 1, TimeUnit.SECONDS, new SynchronousQueue<>(), work -> new Vital("network", work)));

    private Threads() {}

    static void checkInterrupt() throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
    }

    static boolean isVital() {
        return Thread.currentThread() instanceof Vital;
    }

    /** A thread that the lease depends on. It never runs application code. */
    static final class Vital extends Thread {
        Vital(String job, Runnable work) {
            super(null, work, "plumeria-" + job, 0, false);
            setDaemon(true);
        }
    }

    static Thread start(String job, Runnable work) {
        Thread thread = new Vital(job, work);
        thread.start();
        return thread;
    }

    /** Runs tasks with the caller's context class loader, which frameworks use to find the application's classes. */
    static Executor withCurrentLoader(Executor pool) {
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        return task -> pool.execute(() -> {
            ClassLoader before = Thread.currentThread().getContextClassLoader();
            Thread.currentThread().setContextClassLoader(loader);
            try {
                task.run();
            } finally {
                Thread.currentThread().setContextClassLoader(before);
            }
        });
    }

    static ThreadFactory named(String job) {
        return work -> new Thread(null, work, "plumeria-" + job, 0, false);
    }

    /** The pool's threads exit after being idle for a second, so it never needs to be shut down. */
    static Executor pool(int size, ThreadFactory factory) {
        ThreadPoolExecutor pool =
                new ThreadPoolExecutor(size, size, 1, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), daemons(factory));
        pool.allowCoreThreadTimeOut(true);
        return retrying(pool);
    }

    /**
     * Runs each task once, even if the JVM is temporarily unable to start a thread: the timer retries a failed
     * submission. The timer also submits on behalf of application threads, whose stacks could overflow while they hold
     * one of the pool's locks.
     */
    static Executor retrying(Executor pool) {
        return task -> {
            // A pool can queue a task and still fail.
            AtomicBoolean hasRun = new AtomicBoolean();
            Runnable submit = () -> pool.execute(() -> {
                if (!hasRun.getAndSet(true)) {
                    task.run();
                }
            });
            if (!isVital()) {
                Timer.after(0, submit);
                return;
            }
            try {
                submit.run();
            } catch (OutOfMemoryError e) {
                Timer.after(0, submit);
            }
        };
    }

    /**
     * Like {@link #pool}, but grows while all its threads are busy. A dispatcher thread starts the others, so a caller
     * starts at most that one thread, and a burst of short tasks needs only a few.
     */
    private static Executor growingPool(ThreadFactory factory) {
        Executor dispatcher = pool(1, work -> new Vital("dispatcher", work));
        Executor workers =
                new ThreadPoolExecutor(0, Integer.MAX_VALUE, 1, TimeUnit.SECONDS, new Handover(), daemons(factory));
        return task -> dispatcher.execute(() -> handOver(workers, task));
    }

    private static void handOver(Executor workers, Runnable task) {
        while (true) {
            try {
                workers.execute(task);
                return;
            } catch (OutOfMemoryError e) {
                LockSupport.parkNanos(Timer.RETRY_PAUSE);
            }
        }
    }

    /** Waits for an idle thread for about as long as it takes to start a new one. */
    private static final class Handover extends SynchronousQueue<Runnable> {
        private static final long serialVersionUID = 1;

        @Override
        public boolean offer(Runnable task) {
            try {
                return offer(task, 200, TimeUnit.MICROSECONDS);
            } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
                return false;
            }
        }
    }

    private static ThreadFactory daemons(ThreadFactory factory) {
        return work -> {
            Thread thread = factory.newThread(work);
            thread.setDaemon(true);
            return thread;
        };
    }
}
