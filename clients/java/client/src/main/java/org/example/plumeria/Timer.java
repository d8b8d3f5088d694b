package org.example.plumeria;

import java.util.Map;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;

/**
 * A short task that is due at a monotonic time. One thread runs the timers of all clients, and exits when none are
 * left.
 *
 * <p>The queue is lock-free. With the JDK's scheduler, a stack overflow or a stalled virtual thread in one caller could
 * stop every client's renewals.
 */
final class Timer implements Comparable<Timer> {
    /** Pause before retrying a task that failed for lack of memory or threads. */
    static final long RETRY_PAUSE = 50 * Clerk.MS;
    /** Maximum sleep, which bounds how long the thread lives after the last timer is cancelled. */
    private static final long SLEEP_MAX = 5 * Clerk.SECOND;

    private static final ConcurrentSkipListMap<Timer, Runnable> QUEUE = new ConcurrentSkipListMap<>();
    private static final AtomicLong NUMBERS = new AtomicLong();
    private static volatile @Nullable Thread thread;
    /** Monotonic time by which the thread will check the queue again. */
    private static volatile long wakesAt = Long.MAX_VALUE;

    final long due;
    private final long number = NUMBERS.incrementAndGet();

    private Timer(long due) {
        this.due = due;
    }

    static Timer after(long delay, Runnable task) {
        return at(Clerk.mono() + delay, task);
    }

    static Timer at(long due, Runnable task) {
        Timer timer = new Timer(due);
        QUEUE.put(timer, task);
        if (thread == null) {
            start();
        }
        if (due < wakesAt) {
            LockSupport.unpark(thread);
        }
        return timer;
    }

    /** A task that has already started keeps running. */
    void cancel() {
        QUEUE.remove(this);
    }

    @Override
    public int compareTo(Timer other) {
        return due != other.due ? Long.compare(due, other.due) : Long.compare(number, other.number);
    }

    private static synchronized void start() {
        if (thread == null) {
            thread = Threads.start("timer", Timer::run);
        }
    }

    /** The field is cleared first, so a caller that adds a timer after the check starts a new thread. */
    private static synchronized boolean retire() {
        thread = null;
        thread = QUEUE.isEmpty() ? null : Thread.currentThread();
        return thread == null;
    }

    private static void run() {
        while (!QUEUE.isEmpty() || !retire()) {
            try {
                runFirst();
            } catch (OutOfMemoryError e) {
                LockSupport.parkNanos(RETRY_PAUSE);
            }
        }
    }

    private static void runFirst() {
        wakesAt = Long.MAX_VALUE;
        Map.Entry<Timer, Runnable> first = QUEUE.firstEntry();
        if (first == null) {
            return;
        }
        Timer timer = first.getKey();
        wakesAt = timer.due;
        long left = timer.due - Clerk.mono();
        if (left > 0) {
            Thread.interrupted(); // An interrupt would end each sleep at once.
            LockSupport.parkNanos(Math.min(left, SLEEP_MAX));
            return;
        }
        try {
            first.getValue().run();
        } catch (RuntimeException | Error e) {
            after(RETRY_PAUSE, first.getValue());
        }
        timer.cancel();
    }
}
