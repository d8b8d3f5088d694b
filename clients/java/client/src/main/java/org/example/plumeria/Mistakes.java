package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.util.LinkedHashMap;
import java.util.OptionalLong;
import java.util.SequencedMap;
import java.util.ServiceLoader;
import java.util.concurrent.atomic.AtomicLong;
import org.example.plumeria.FenceConnection.Dialect;
import org.jspecify.annotations.Nullable;

/** Detects transactions that are not protected by their lock. */
final class Mistakes {
    /**
     * Unless it is strict, a client examines only its first fenced transactions, and then one per interval
     * (spec/fence.sql).
     */
    private static final int INITIAL_CHECKS = 100;

    private static final int CHECK_INTERVAL = 101;
    /** Minimum interval between identical warnings about the same lock. */
    private static final long WARNING_INTERVAL = 60 * Clerk.SECOND;
    /** Beyond this many warnings, the client forgets the oldest one and may repeat it early. */
    private static final int REMEMBERED_MAX = 1000;

    private static final String NO_TABLE_MESSAGE =
            "the fenced transaction did not access any table, so the fence protected nothing. Run your statements on the connection passed to your callback (with Spring, use FencedTransactions). If this is intended, add .allow(Warning.NO_TABLE) to the request";
    private static final String EARLY_RELEASE_MESSAGE =
            "the lock is released before the surrounding transaction commits, so the next holder can miss its writes. Acquire the lock outside the @Transactional method, or use FencedTransactions. If you set an order in @EnableTransactionManagement, @EnableSchedulerLock needs a lower one. If the lock does not protect this transaction, add .allow(Warning.RELEASE_BEFORE_COMMIT) to the request, Lock or job, or call it on a ShedLock task's guard";

    private static final @Nullable TransactionProbe PROBE = ServiceLoader.load(
                    TransactionProbe.class, TransactionProbe.class.getClassLoader())
            .findFirst()
            .orElse(null);

    private final Clerk clerk;
    /** Monotonic time after which each line may be logged again, oldest first. */
    private final SequencedMap<String, Long> nextWarning = new LinkedHashMap<>();

    private final AtomicLong transactionCount = new AtomicLong();

    Mistakes(Clerk clerk) {
        this.clerk = clerk;
    }

    /** Throws if an exclusive critical section on this thread is certain to end before its transaction commits. */
    static void beforeCriticalSection(String name) {
        if (PROBE != null && PROBE.commitsAfterCaller()) {
            throw new FenceException(name, EARLY_RELEASE_MESSAGE);
        }
    }

    /** Throws if the transaction on this thread could roll back after a job has recorded its success. */
    static void beforeJob(String name) {
        if (PROBE != null && PROBE.mayCommit()) {
            throw new FenceException(name, EARLY_RELEASE_MESSAGE);
        }
    }

    /** Called when the application releases a hold on this thread. Any open transaction must now roll back. */
    void onReleased(HoldState hold) {
        if (PROBE != null
                && PROBE.isOpen()
                && !hold.allows(Warning.RELEASE_BEFORE_COMMIT)
                && hold.grants.stream().anyMatch(grant -> grant.mode == Mode.EXCLUSIVE)) {
            String name = hold.name;
            PROBE.beforeCommit(() -> {
                throw new FenceException(name, EARLY_RELEASE_MESSAGE);
            });
        }
    }

    /** Returns the activity count expected after an empty fenced transaction, or -1 if this one is not examined. */
    long beforeFencedWork(FenceConnection db, HoldState hold) throws SQLException {
        if (hold.allows(Warning.NO_TABLE) || hold.belongsToHook()) {
            return -1;
        }
        long number = transactionCount.incrementAndGet();
        boolean isSampled = number <= INITIAL_CHECKS || number % CHECK_INTERVAL == 0;
        if (db.dialect == Dialect.SQLITE || !(isSampled || clerk.settings.isStrict())) {
            return -1;
        } else if (db.dialect == Dialect.POSTGRESQL && PROBE != null && PROBE.isOfTest()) {
            return -1; // The activity does not count a table that the test has used before.
        }
        // MySQL also counts the tag check and the second activity query.
        return db.dialect == Dialect.MYSQL ? db.mysqlActivity() + 2 : 0;
    }

    /** Takes the result of {@link #beforeFencedWork}, and returns whether the tagged transaction is still open. */
    boolean afterFencedWork(FenceConnection db, String name, String tag, long idle) throws SQLException {
        if (idle < 0) {
            return db.hasTag(tag);
        }
        OptionalLong activity = db.activityIfOpen(tag);
        if (activity.isPresent() && activity.getAsLong() == idle) {
            reportUnusedTransaction(name);
        }
        return activity.isPresent();
    }

    private void reportUnusedTransaction(String name) {
        // The check can give false positives and only samples fenced transactions, so it must not fail an application
        // in production.
        if (clerk.settings.isStrict()) {
            throw new FenceException(name, NO_TABLE_MESSAGE);
        }
        warnOfUnusedTransaction(name);
    }

    private synchronized void warnOfUnusedTransaction(String name) {
        String line = "'" + name + "': " + NO_TABLE_MESSAGE;
        if (Clerk.mono() >= nextWarning.getOrDefault(line, 0L)) {
            nextWarning.putLast(line, Clerk.mono() + WARNING_INTERVAL);
            if (nextWarning.size() > REMEMBERED_MAX) {
                nextWarning.pollFirstEntry();
            }
            clerk.log(Level.WARNING, line, null);
        }
    }
}
