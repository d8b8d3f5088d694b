package org.example.plumeria;

import java.time.Duration;
import java.util.Iterator;
import java.util.List;
import java.util.function.Consumer;
import org.example.plumeria.wire.Answers;
import org.example.plumeria.wire.Answers.PermitRow;
import org.example.plumeria.wire.Call;

/**
 * Adds the current holder to the exception for a wait that timed out. Runs under the clerk's mutex.
 *
 * <p>By then, the waiter has left its queues (C7). The lookup is best effort, so any failure leaves the exception
 * unchanged. It skips the caller's own session, which may still be listed because a grant raced with the cancellation,
 * or because it merely caches the lock.
 */
final class HolderLookup {
    /**
     * Minimum timeout that triggers a lookup. Each lookup costs an op, and a shorter timeout suggests polling or load
     * shedding.
     */
    private static final long TIMEOUT_MIN = 50 * Clerk.MS;
    /** Maximum time that a lookup may delay the exception. It is also capped by the caller's timeout. */
    static final long TIME_MAX = 250 * Clerk.MS;
    /**
     * Maximum concurrent lookups per client. Each reads a whole queue, and thousands of waits can time out together.
     */
    private static final int LOOKUPS_MAX = 16;

    /** The exception to throw. Completes within {@link #TIME_MAX}. */
    final Promise<InUseException> result = new Promise<>();

    private final Clerk clerk;
    private final InUseException timeout;
    private final boolean isSet;
    private final Iterator<PendingTries.Target> targets;
    private long ownSession;

    private HolderLookup(Waiter<?> waiter, InUseException timeout) {
        clerk = waiter.clerk;
        this.timeout = timeout;
        isSet = waiter.names().size() > 1;
        targets = waiter.targets().iterator();
    }

    static Promise<InUseException> start(Waiter<?> waiter, Duration waited, InUseException timeout) {
        HolderLookup lookup = new HolderLookup(waiter, timeout);
        lookup.begin(waited.toNanos());
        return lookup.result;
    }

    private void begin(long waited) {
        Session session = clerk.session;
        boolean isWorthAsking = waited >= TIMEOUT_MIN && clerk.holderLookups < LOOKUPS_MAX;
        if (session == null || session.isListingDenied || clerk.isStopped || !isWorthAsking) {
            result.complete(timeout);
            return;
        }
        ownSession = session.id;
        clerk.holderLookups++;
        Timer limit = clerk.after(Math.min(waited, TIME_MAX), () -> result.complete(timeout));
        result.onDone(() -> {
            clerk.holderLookups--;
            limit.cancel();
        });
        readNext();
    }

    private void readNext() {
        if (!targets.hasNext()) {
            result.complete(timeout);
            return;
        }
        PendingTries.Target target = targets.next();
        switch (target.demand()) {
            case PendingTries.OfLock(Mode mode) -> readLock(target.name(), mode);
            case PendingTries.OfPermit _ -> readSemaphore(target.name());
        }
    }

    private void readLock(String name, Mode mode) {
        // A name sorts before all longer names that begin with it.
        ask(name, Call.readLocks(name, null, 1, false), page -> {
            List<Answers.Party> conflicting = page.rows().stream()
                    .filter(row -> row.name().equals(name))
                    .flatMap(row -> row.holders().stream())
                    .filter(holder -> mode == Mode.EXCLUSIVE || holder.isExclusive())
                    .toList();
            onHolders(name, conflicting);
        });
    }

    private void readSemaphore(String name) {
        // The holders come before the waiters, so the first page is enough.
        ask(name, Call.listPermits(name, null), page -> {
            List<Answers.Party> holders = page.rows().stream()
                    .filter(row -> row.name().equals(name) && row.slot() != null)
                    .map(PermitRow::party)
                    .toList();
            onHolders(name, holders);
        });
    }

    private <T> void ask(String name, Call<T> call, Consumer<T> onAnswer) {
        Promise<T> answer = clerk.queries.start(name, call, false);
        answer.cancelOn(result);
        answer.onDone(() -> {
            if (answer.failure() == null) {
                onAnswer.accept(answer.get());
            } else if (!result.isDone()) {
                RuntimeException failure = answer.failure();
                boolean isDenied = failure instanceof RefusedException && !(failure instanceof LimitException);
                if (isDenied && clerk.session != null) {
                    clerk.session.isListingDenied = true;
                }
                result.complete(timeout);
            }
        });
    }

    private void onHolders(String name, List<Answers.Party> holders) {
        List<Answers.Party> others = holders.stream()
                .filter(holder -> holder.session() != ownSession)
                .toList();
        if (others.isEmpty()) {
            readNext();
            return;
        }
        String ofLock = isSet ? " of '" + name + "'" : "";
        String subject = others.size() == 1 ? "the holder" + ofLock + " is" : "the holders" + ofLock + " include";
        Party holder = Party.of(others.getFirst());
        String clause = "%s %s (host %s, pid %s)".formatted(subject, holder.client(), holder.host(), holder.pid());
        // These names come from another client, so they may contain line breaks.
        timeout.setHolder(holder, clause.replaceAll("\\p{Cc}", "?"));
        result.complete(timeout);
    }
}
