package org.example.plumeria;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.locks.ReadWriteLock;
import org.example.plumeria.wire.Answers.Page;
import org.example.plumeria.wire.Answers.PermitRow;
import org.example.plumeria.wire.Answers.PermitsPage;
import org.example.plumeria.wire.Call;
import org.jspecify.annotations.Nullable;

/**
 * A client for a Plumeria cluster. Create one for your whole application, and close it at shutdown.
 *
 * <pre>{@code
 * try (var client = Plumeria.connect()) {
 *   client.request("orders/42").use(Duration.ofSeconds(5), guard -> save(order, guard.token()));
 * }
 * }</pre>
 *
 * <p>Lock names are 1 to 255 bytes of UTF-8, without control characters. If the cluster ends the client's session, its
 * guards become permanently invalid, and the client opens a new session. The client logs to the {@link System.Logger}
 * named {@code org.example.plumeria}.
 */
public final class Plumeria implements AutoCloseable {
    final Clerk clerk;
    private final ThreadLock.Owners owners = new ThreadLock.Owners();

    Plumeria(Settings settings) {
        clerk = new Clerk(settings);
    }

    /** {@return a builder with the default settings} */
    public static Builder builder() {
        return new Builder();
    }

    /**
     * Connects using the default settings and the {@code LOCK_} environment variables.
     *
     * @return a connected client
     * @throws UnavailableException if no primary responds within 10 s
     * @throws InterruptedException if the thread is interrupted
     */
    public static Plumeria connect() throws InterruptedException {
        return builder().connect();
    }

    /**
     * Acquires an exclusive lock, waiting indefinitely. See {@link Request#acquire()}.
     *
     * @param name the lock name
     * @return the guard
     * @throws InterruptedException if the thread is interrupted
     */
    public Guard acquire(String name) throws InterruptedException {
        Guard cached = useCached(name);
        return cached != null ? cached : request(name).acquire();
    }

    /**
     * Acquires an exclusive lock, with a timeout. See {@link Request#acquire(Duration)}.
     *
     * @param name the lock name
     * @param timeout the maximum time to wait
     * @return the guard
     * @throws InUseException if the lock is still in use after the timeout
     * @throws InterruptedException if the thread is interrupted
     */
    public Guard acquire(String name, Duration timeout) throws InterruptedException {
        Guard cached = timeout.isNegative() ? null : useCached(name);
        return cached != null ? cached : request(name).acquire(timeout);
    }

    /**
     * Acquires an exclusive lock if it is free. See {@link Request#tryAcquire()}.
     *
     * @param name the lock name
     * @return the guard, or empty if the lock is in use
     * @throws InterruptedException if the thread is interrupted
     */
    public Optional<Guard> tryAcquire(String name) throws InterruptedException {
        return request(name).tryAcquire();
    }

    /**
     * Creates a request for an exclusive lock. Use it to set options, build a lock set or acquire asynchronously.
     *
     * @param name the lock name
     * @return a request
     */
    public LockRequest request(String name) {
        return request(name, Mode.EXCLUSIVE);
    }

    /**
     * Creates a request for a lock in the given mode.
     *
     * @param name the lock name
     * @param mode the lock mode
     * @return a request
     */
    public LockRequest request(String name, Mode mode) {
        return new LockRequest(clerk, name, mode, null);
    }

    /**
     * Acquires a lock that {@link Guard#transfer} has parked, ahead of all waiters and with a new token. The call waits
     * for a primary, but never for another holder. Prefer {@link LockRequest#ticket} unless the job must start at most
     * once.
     *
     * @param ticket the ticket returned by the transfer
     * @return the guard
     * @throws TicketSpentException if the ticket was already used or has expired
     * @throws IllegalArgumentException if the ticket is damaged or belongs to another cluster
     * @throws InterruptedException if the thread is interrupted. The ticket may be spent, in which case the client
     *     releases the lock.
     */
    public Guard claim(String ticket) throws InterruptedException {
        return requestClaim(ticket).acquire();
    }

    /**
     * Creates a request for a {@link #claim}, so that you can use callbacks, timeouts, options or futures.
     *
     * @param ticket the ticket returned by the transfer
     * @return a request, which succeeds at most once
     * @throws IllegalArgumentException if the ticket is damaged
     */
    public LockRequest requestClaim(String ticket) {
        Ticket parsed = Ticket.parse(ticket);
        return new LockRequest(clerk, parsed.name, Mode.EXCLUSIVE, new LockRequest.TicketOption(parsed, false));
    }

    /**
     * Frees a lock that {@link Guard#transfer} has parked. This does not stop a queued job.
     *
     * @param ticket the ticket returned by the transfer
     * @return false if the ticket was already used or has expired
     * @throws UnavailableException if no primary responds. The lock is still freed at its deadline.
     * @throws IllegalArgumentException if the ticket is damaged or belongs to another cluster
     * @throws InterruptedException if the thread is interrupted
     */
    public boolean cancelTicket(String ticket) throws InterruptedException {
        try {
            requestClaim(ticket)
                    .cache(false)
                    .as(null)
                    .acquire(Duration.ZERO)
                    .state
                    .release(true);
            return true;
        } catch (TicketSpentException e) {
            return false;
        }
    }

    /**
     * Creates a request for a semaphore permit. A lock with the same name is unrelated.
     *
     * @param name the semaphore name
     * @param limit the maximum number of concurrent permits
     * @return a request
     */
    public Semaphore semaphore(String name, int limit) {
        return new Semaphore(clerk, name, limit, 1, null, 0);
    }

    /**
     * Returns an exclusive lock as a reentrant {@link java.util.concurrent.locks.Lock}.
     *
     * @param name the lock name
     * @return a view; within this client, all views of the same name share one owner
     */
    public ThreadLock lock(String name) {
        return new ThreadLock(owners, name, Mode.EXCLUSIVE, request(name));
    }

    /**
     * Returns a lock as a {@link ReadWriteLock} whose read and write locks are each a {@link ThreadLock}. A writer can
     * also acquire the read lock, and the lock then remains exclusive until the writer has unlocked both.
     *
     * @param name the lock name
     * @return a view
     */
    public ReadWriteLock readWriteLock(String name) {
        return new ThreadLock.Pair(new ThreadLock(owners, name, Mode.SHARED, request(name, Mode.SHARED)), lock(name));
    }

    /**
     * Creates a job that runs once per period. Periods are counted from the Unix epoch (UTC) on this host's clock.
     *
     * @param name the name of the job and its lock
     * @param period from 1 ms to 366 days
     * @param offset shifts the period boundaries; must be shorter than the period
     * @return a job that uses the current period for each run, so you can store it in a field
     */
    public Job recurringJob(String name, Duration period, Duration offset) {
        return Job.forCurrentPeriod(this, name, period, offset, Job.Periods.RECURRING);
    }

    /**
     * Like {@link #recurringJob}, but for a single period. Reusing the job after that period throws an
     * {@link IllegalStateException}.
     *
     * @param name the name of the job and its lock
     * @param period from 1 ms to 366 days
     * @param offset shifts the period boundaries; must be shorter than the period
     * @return the job for the current period
     */
    public Job job(String name, Duration period, Duration offset) {
        return Job.forCurrentPeriod(this, name, period, offset, Job.Periods.REGULAR);
    }

    /**
     * Creates a job that runs once in the given period, such as a calendar month.
     *
     * @param name the name of the job and its lock
     * @param start at most 5 minutes ahead of the primary's clock
     * @param end from 1 ms to 366 days after the start
     * @return the job
     */
    public Job job(String name, Instant start, Instant end) {
        return new Job(this, name, start, end, Job.Periods.CHOSEN);
    }

    /**
     * Returns a lock's holders and waiters, along with any published values.
     *
     * @param name the lock name
     * @return the lock's state as of a moment ago
     * @throws UnavailableException if no primary responds
     * @throws InterruptedException if the thread is interrupted
     */
    public LockState inspect(String name) throws InterruptedException {
        // A name sorts before all longer names that begin with it.
        Call<Page> call = Call.readLocks(Names.check(name), null, 1, false);
        Page page = awaitAnswer(name, query(name, call, false), clerk.get(clerk::answerTimeout));
        return page.rows().stream()
                .filter(row -> row.name().equals(name))
                .map(LockState::of)
                .findAny()
                .orElse(LockState.free(name));
    }

    /**
     * Returns a semaphore's holders and waiters.
     *
     * @param name the semaphore's name
     * @return the semaphore's state as of a moment ago
     * @throws UnavailableException if no primary responds
     * @throws InterruptedException if the thread is interrupted
     */
    public SemaphoreState inspectSemaphore(String name) throws InterruptedException {
        Names.check(name);
        List<PermitRow> rows = new ArrayList<>();
        while (true) {
            Call<PermitsPage> call = Call.listPermits(name, rows.isEmpty() ? null : rows.getLast());
            PermitsPage page = awaitAnswer(name, query(name, call, false), clerk.get(clerk::answerTimeout));
            // The page continues with the permits of longer names.
            List<PermitRow> own =
                    page.rows().stream().filter(row -> row.name().equals(name)).toList();
            rows.addAll(own);
            if (!page.hasMore() || own.size() < page.rows().size()) {
                return SemaphoreState.of(name, rows);
            }
        }
    }

    /**
     * Watches a single lock for changes.
     *
     * @param name the lock name
     * @return a watch, which the caller must close
     */
    public Watch watch(String name) {
        return new Watch(this, Names.check(name), true);
    }

    /**
     * Watches all locks whose names start with a prefix.
     *
     * @param prefix the prefix, which may be empty
     * @return a watch, which the caller must close
     */
    public Watch watchPrefix(String prefix) {
        return new Watch(this, Names.checkPrefix(prefix), false);
    }

    /** {@return the client's state} This does not send a request. */
    public State state() {
        return clerk.get(clerk::state);
    }

    /** {@return the waiting calls and active acquisitions, for metrics} It is empty without a {@link Listener}. */
    public List<Listener.Current> currentUses() {
        List<Listener.Current> uses = new ArrayList<>();
        clerk.step(() -> {
            clerk.waiters.forEach(waiter -> Usage.addTo(uses, waiter.usage, false));
            clerk.holds().forEach(hold -> Usage.addTo(uses, hold.usage, true));
        });
        return uses;
    }

    /** Waits up to 1 s for the listeners to receive all events. Call this before stopping a metrics exporter. */
    public void flushEvents() {
        clerk.events.flush();
    }

    /**
     * Waits until the client has a session with a valid lease.
     *
     * @throws UnavailableException if no primary responds within the connect timeout
     * @throws InterruptedException if the thread is interrupted
     */
    public void awaitSession() throws InterruptedException {
        Promise<Boolean> ready = new Promise<>();
        clerk.step(() -> {
            clerk.start("");
            if (clerk.isLive) {
                ready.complete(true);
            }
            clerk.sessionWaiters.add(ready);
        });
        try {
            awaitAnswer("", ready, clerk.settings.connectTimeout().toNanos());
        } finally {
            clerk.step(() -> clerk.sessionWaiters.remove(ready));
        }
    }

    /**
     * Ends the session as if it had expired, for use in tests. All guards become invalid, no revoke hook runs, and the
     * locks are freed immediately, regardless of what {@link Hold#validFor} has reported.
     */
    public void loseLocks() {
        Closing.loseSession(clerk);
    }

    /**
     * Cancels all waits, invalidates all guards, and releases the locks.
     *
     * <p>After invalidating all guards and permits, this method waits for them to be closed, for at most one lease or
     * 15 s, so close your own first. If a guard stays open, its locks remain held until the lease expires, as after a
     * crash. The method then runs the revoke hook. It ignores interrupts.
     *
     * @throws PlumeriaException if a hook did not succeed, or no primary confirmed the end of the session. The client
     *     is closed anyway, and its locks expire with the lease.
     */
    @Override
    public void close() {
        Closing.close(clerk);
    }

    /**
     * Like {@link #close}, but for a shutdown in which work may still be running. The client stays open while a lock is
     * held by a {@link ThreadLock}, a {@link TaskLock}, a job, or work passed to {@code use} or {@code useAsync}.
     *
     * <p>This call waits for them for at most one lease or 15 s. After that, a background thread closes the client once
     * they have finished. That thread does not keep the JVM alive.
     */
    public void closeAfterBlocks() {
        Closing.closeAfterSections(clerk);
    }

    <T> Promise<T> query(String name, Call<T> call, boolean isFetch) {
        return clerk.get(() -> {
            clerk.start(name);
            return clerk.queries.start(name, call, isFetch);
        });
    }

    private @Nullable Guard useCached(String name) {
        if (Thread.currentThread().isInterrupted()) {
            return null; // The request throws, and reports the call to the listener.
        }
        return clerk.cache.use(name, Mode.EXCLUSIVE, clerk.settings.caching(), Purpose.MANUAL, 0);
    }

    private <T> T awaitAnswer(String name, Promise<T> answer, long timeout) throws InterruptedException {
        try {
            if (!answer.await(timeout)) {
                throw clerk.unavailable(name, false);
            }
            return answer.get();
        } finally {
            clerk.step(answer::cancel);
        }
    }
}
