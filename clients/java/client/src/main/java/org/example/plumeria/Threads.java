package org.example.plumeria;

import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The client's threads. They are platform threads, and do not keep the JVM alive. */
final class Threads {
    private Threads() {}

    /** A thread on which the lease depends. */
    static final class Vital extends Thread {
        Vital(String job, Runnable work) {
            super(work, "plumeria-" + job);
            setDaemon(true);
        }
    }

    static Thread start(String job, Runnable work) {
        Thread thread = new Vital(job, work);
        thread.start();
        return thread;
    }

    static ThreadFactory named(String job) {
        return work -> new Thread(work, "plumeria-" + job);
    }

    /** Its threads end after an idle second, so it needs no shutdown. */
    static Executor pool(int size, ThreadFactory factory) {
        ThreadPoolExecutor pool =
                new ThreadPoolExecutor(size, size, 1, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), daemons(factory));
        pool.allowCoreThreadTimeOut(true);
        return pool;
    }

    /**
     * Like {@link #pool}, but grows while all its threads are busy. A dispatcher starts them, so a caller starts at most
     * that one thread, and a burst of short tasks needs only a few.
     */
    static Executor growing(ThreadFactory factory) {
        Executor dispatcher = pool(1, named("dispatcher"));
        Executor workers =
                new ThreadPoolExecutor(0, Integer.MAX_VALUE, 1, TimeUnit.SECONDS, new Handover(), daemons(factory));
        return task -> dispatcher.execute(() -> workers.execute(task));
    }

    /** Waits for an idle thread about as long as the start of a new one takes. */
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

    /** After its shutdown, it ignores new tasks. */
    static ScheduledThreadPoolExecutor timer() {
        ScheduledThreadPoolExecutor timer = new ScheduledThreadPoolExecutor(
                1, work -> new Vital("timer", work), new ThreadPoolExecutor.DiscardPolicy());
        timer.setRemoveOnCancelPolicy(true);
        timer.setExecuteExistingDelayedTasksAfterShutdownPolicy(false);
        return timer;
    }

    private static ThreadFactory daemons(ThreadFactory factory) {
        return work -> {
            Thread thread = factory.newThread(work);
            thread.setDaemon(true);
            return thread;
        };
    }
}
