package org.example.plumeria.spring;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.example.plumeria.Plumeria;
import org.example.plumeria.Turn;

/**
 * Locks for ShedLock.
 *
 * <p>{@code lockAtLeastFor} is the period of a mark, so it outlasts the process. {@code lockAtMostFor} is a maximum
 * hold. It can be generous, because the lock of a dead process ends with its lease. A lock cannot be extended. An
 * outage is an exception, not a skipped run.
 */
public final class PlumeriaLockProvider implements LockProvider {
    private record TaskLock(String name, Runnable release) implements SimpleLock {
        @Override
        public void unlock() {
            release.run();
        }

        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            throw new UnsupportedOperationException("'" + name
                    + "': a Plumeria lock cannot be extended. Set lockAtMostFor above the longest run, and remove "
                    + "LockExtender and KeepAliveLockProvider. The lock of a dead process still ends with its lease.");
        }
    }

    private final Plumeria client;
    private final String prefix;

    /**
     * Makes a provider.
     *
     * @param client the client
     * @param prefix text before each name, which keeps the jobs of applications apart; it can be empty
     */
    public PlumeriaLockProvider(Plumeria client, String prefix) {
        this.client = client;
        this.prefix = prefix;
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration task) {
        String name = prefix + task.getName();
        Duration atLeast = task.getLockAtLeastFor();
        try {
            if (atLeast.toMillis() == 0) {
                return client.request(name)
                        .cache(false)
                        .maxHold(task.getLockAtMostFor())
                        .tryAcquire()
                        .map(guard -> new TaskLock(name, guard::close));
            }
            Instant until = task.getLockAtLeastUntil();
            Turn turn = client.job(name, until.minus(atLeast), until)
                    .maxHold(task.getLockAtMostFor())
                    .begin();
            // The end of this period is not the next start, and ShedLock does not say how a task ends.
            turn.withoutOutcome();
            return turn.status() == Turn.Status.RUNS ? Optional.of(new TaskLock(name, turn::close)) : Optional.empty();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new LockException(e);
        }
    }
}
