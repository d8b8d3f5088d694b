package org.example.plumeria.spring;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import net.javacrumbs.shedlock.core.ClockProvider;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.example.plumeria.Guard;
import org.example.plumeria.Plumeria;
import org.example.plumeria.TaskLock;

/**
 * A lock provider for ShedLock.
 *
 * <p>{@code lockAtLeastFor} is stored as a mark in the cluster, so it outlives the process. {@code lockAtMostFor} is a
 * maximum hold time, which you can set generously because a dead process's lock expires with its lease. An outage
 * causes an exception rather than a skipped run.
 *
 * <p>{@code LockExtender} is supported, and you need neither a {@code KeepAliveLockProvider} nor a {@code shedlock}
 * table. See {@link org.example.plumeria.TaskLock} for the exact times. To allow a detected mistake for one task, call
 * {@code currentGuard().allow(...)} inside it. If the log says that the client cannot check whether a task has already
 * run, or that it can run again early, the cluster rejected its mark, so check this node's clock.
 */
public final class PlumeriaLockProvider implements ExtensibleLockProvider {
    /**
     * The locks that each thread has acquired and not yet released, innermost first. Another thread may unlock them.
     */
    private static final ThreadLocal<List<TaskLock>> OPEN = ThreadLocal.withInitial(CopyOnWriteArrayList::new);

    private final Plumeria client;
    private final String prefix;
    private final Duration outageGrace;

    /**
     * Creates a provider.
     *
     * @param client the client
     * @param prefix prepended to each name to keep different applications' jobs apart; may be empty
     */
    public PlumeriaLockProvider(Plumeria client, String prefix) {
        this(client, prefix, Duration.ZERO);
    }

    /**
     * Creates a provider whose locks have a {@linkplain org.example.plumeria.LockRequest#outageGrace grace period}. A
     * task that falls due during an outage waits for a primary, so give it a {@code lockAtLeastFor}.
     *
     * @param client the client
     * @param prefix prepended to each name to keep different applications' jobs apart; may be empty
     * @param outageGrace the grace period, from 1 s to 24 h; zero means none
     */
    public PlumeriaLockProvider(Plumeria client, String prefix, Duration outageGrace) {
        this.client = client;
        this.prefix = prefix;
        this.outageGrace = OutageGraces.checked(client, outageGrace);
    }

    /**
     * Returns the guard of the task running on this thread, for example to fence a write. Do not close it.
     *
     * @return the innermost task's guard
     * @throws IllegalStateException if this thread does not hold a lock from a provider
     */
    public static Guard currentGuard() {
        return OPEN.get().stream()
                .findFirst()
                .orElseThrow(() -> new IllegalStateException(
                        "this thread holds no ShedLock lock; call this in a @SchedulerLock method, through its bean"))
                .guard();
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration task) {
        Instant now = ClockProvider.now();
        Instant until = task.getLockAtLeastUntil();
        // An application may reuse one configuration for every run, so the first run's mark must not block later ones.
        Instant start = until.isAfter(now) ? until.minus(task.getLockAtLeastFor()) : now;
        List<TaskLock> open = OPEN.get();
        try {
            return TaskLock.tryAcquire(
                            client,
                            prefix + task.getName(),
                            start,
                            task.getLockAtLeastFor(),
                            task.getLockAtMostFor(),
                            outageGrace)
                    .map(lock -> {
                        open.addFirst(lock);
                        return new Handle(lock, open);
                    });
        } catch (InterruptedException e) {
            throw interrupted(e);
        }
    }

    private static LockException interrupted(InterruptedException cause) {
        Thread.currentThread().interrupt();
        // ShedLock 6 has no constructor without a message.
        return new LockException("the thread was interrupted", cause);
    }

    /** A handle stays usable after a failed extension, because ShedLock unlocks it when the task ends. */
    private static final class Handle implements SimpleLock {
        private final TaskLock lock;
        private final List<TaskLock> open;
        private volatile boolean isUsed;

        Handle(TaskLock lock, List<TaskLock> open) {
            this.lock = lock;
            this.open = open;
        }

        @Override
        public void unlock() {
            checkUnused();
            isUsed = true;
            try (lock) {
                open.remove(lock);
            }
        }

        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            checkUnused();
            if (lockAtLeastFor.compareTo(lockAtMostFor) > 0) {
                throw new IllegalArgumentException("lockAtLeastFor (" + lockAtLeastFor.toMillis()
                        + " ms) must not exceed lockAtMostFor (" + lockAtMostFor.toMillis() + " ms)");
            }
            try {
                isUsed = lock.extend(ClockProvider.now(), lockAtLeastFor, lockAtMostFor);
                return isUsed ? Optional.of(new Handle(lock, open)) : Optional.empty();
            } catch (InterruptedException e) {
                throw interrupted(e);
            }
        }

        private void checkUnused() {
            if (isUsed) {
                throw new IllegalStateException("the lock '" + lock.guard().name()
                        + "' was already unlocked or extended; after extend(), use the lock that it returns");
            }
        }
    }
}
