package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CancellationException;
import org.example.plumeria.wire.Answers.Written;
import org.example.plumeria.wire.Call;

/** One acquisition of a lock, or of a lock set that shares one token. Any thread may close it. */
public final class Guard extends Hold implements AutoCloseable {
    private static final int VALUE_MAX_BYTES = 1024;

    private static final long UNREAD = -1;

    private final Caching caching;
    /** The token as it was first read. */
    private volatile long readToken = UNREAD;
    /** Whether the guard is owned by a job, task or reentrant view, which needs the lock until it finishes. */
    boolean isManaged;

    boolean isClaimed;
    /** Whether this is a fake guard that every fence accepts. */
    boolean passesEveryFence;

    Guard(Clerk clerk, List<LocalLock> locks, Caching caching) {
        super(new HoldState(clerk, locks.get(0).name, locks.get(0).heldGrant().token, locks, grantsOf(locks), null));
        this.caching = caching;
        for (int i = 0; i < state.grants.size(); i++) {
            state.grants.get(i).lastUser = state;
        }
    }

    private static List<Grant> grantsOf(List<LocalLock> locks) {
        return locks.size() == 1
                ? locks.get(0).heldGrant().singletonList
                : locks.stream().map(LocalLock::heldGrant).toList();
    }

    @Override
    public long token() {
        return readToken == UNREAD ? state.clerk.getOrClose(this::readFirst) : readToken;
    }

    /** {@return whether the lock was claimed with a ticket} If so, nobody else has held it since the transfer. */
    public boolean isClaimed() {
        return isClaimed;
    }

    private long readFirst() {
        if (readToken != UNREAD) {
            return readToken;
        }
        boolean isShared = false;
        for (int i = 0; i < state.grants.size(); i++) {
            Grant grant = state.grants.get(i);
            if (grant.mode == Mode.EXCLUSIVE && grant.lastUser != state) {
                isShared |= caching != Caching.EXPLICIT;
            } else if (grant.mode == Mode.EXCLUSIVE) {
                grant.isTokenRead = true;
                grant.isLastAcquisition |= caching != Caching.EXPLICIT;
                state.clerk.markDirty(state.locks.get(i));
            }
        }
        readToken = isShared ? 0 : state.token;
        if (isShared) {
            state.clerk.log(
                    Level.WARNING,
                    "the token of '" + name()
                            + "' was first read after the lock was released and reused, so you get token 0, "
                            + "which every fence rejects; read the token while you hold the lock",
                    null);
        }
        return readToken;
    }

    /**
     * Publishes a string, such as a leader's address, to all clients that inspect or watch the lock. The value lasts as
     * long as this acquisition. If the guard is suspended, the call first waits until it is valid again.
     *
     * @param value at most 1,024 bytes
     * @throws LockLostException if the lock is lost before a primary responds
     * @throws InterruptedException if the thread is interrupted
     */
    public void publish(String value) throws InterruptedException {
        Names.checkText("the value", value, VALUE_MAX_BYTES);
        if (state.locks.size() > 1) {
            throw new IllegalArgumentException("a lock set cannot publish a value; acquire the lock on its own");
        }
        state.confirm();
        if (!isFake()) {
            checked(ask(Call.publish(nextWrite(), value)));
        }
    }

    /**
     * Gives up this guard and parks its lock, so that any client can {@linkplain LockRequest#ticket claim} it once. The
     * revoke hook runs first, and a later {@link #close} does nothing.
     *
     * <p>The call waits up to one lease or 5 s, whichever is longer, and ignores interrupts. If the guard is suspended,
     * the call first waits until it is valid again. Interrupting that initial wait causes an
     * {@link UnavailableException}.
     *
     * @param within how long the lock stays parked, from 1 ms to 1 h
     * @return the ticket
     * @throws IllegalArgumentException if the time is out of range, or the lock is shared, part of a lock set, or owned
     *     by a job, task or {@code Lock} view. The guard remains valid.
     * @throws TransferUnknownException if the request got no response. After any other exception, the lock is not
     *     parked.
     * @throws LockLostException if the guard is lost, or has been seen invalid and not confirmed since
     * @throws RefusedException if the cluster is too old or a limit was reached
     */
    public String transfer(Duration within) {
        if (isFake()) {
            throw new UnsupportedOperationException("a fake guard cannot be transferred; use a PlumeriaCluster");
        }
        return new Transfer(this, within).run();
    }

    /** Whether this guard was created by {@link TestHooks}. */
    boolean isFake() {
        return state.clerk.settings.endpoints().isEmpty();
    }

    /** Assigns a sequence number to a value or mark. */
    Call.Write nextWrite() {
        return state.clerk.get(() -> {
            state.checkNotLost("");
            state.locks.get(0).endAfterAcquisition();
            Session session = state.clerk.openSession();
            return new Call.Write(session.id, name(), state.token, ++session.writeCount);
        });
    }

    /** Makes a call concerning the grant, and keeps waiting for the answer unless the guard is lost. */
    <T> T ask(Call<T> call) throws InterruptedException {
        Promise<T> answer = state.clerk.get(() -> {
            state.checkNotLost("");
            return query(call);
        });
        try {
            await(answer);
            if (answer.failure() instanceof CancellationException) {
                state.checkNotLost("");
            }
            return answer.get();
        } finally {
            state.clerk.step(answer::cancel);
        }
    }

    /** Waits for a {@link #query} to finish. Inside a fenced transaction, the wait fails if the guard is suspended. */
    void await(Promise<?> answer) throws InterruptedException {
        boolean isLimited = state.outage != null && FenceAttempts.isInTransaction();
        while (!answer.await(isLimited ? state.clerk.get(state.clerk::leaseLeft) : Long.MAX_VALUE)) {
            if (state.clerk.get(state::isSuspended)) {
                throw FenceAttempts.suspended(name());
            }
        }
    }

    /** Starts a call that is cancelled when the guard is lost. */
    <T> Promise<T> query(Call<T> call) {
        Promise<T> answer = state.clerk.queries.start(name(), call, false);
        answer.cancelOn(state.ended());
        return answer;
    }

    /** Throws if the write failed because the lock was lost or a limit was reached. */
    Written checked(Written written) {
        if (!written.isHeld()) {
            // Unless the guard has ended in the meantime, a forced release notice is on its way.
            state.clerk.step(() -> {
                if (state.loss == null) {
                    state.locks.get(0).onForced(state.token);
                }
            });
            state.checkNotLost("");
        }
        if (written.limit() != null) {
            throw new LimitException(name(), written.limit());
        }
        return written;
    }

    /**
     * Releases the lock. Unless the lock stays cached, this waits up to 1 s for the request to be written. Later calls
     * do nothing.
     *
     * @throws LockLostException if the lock was already lost, is suspended, or was seen invalid and not confirmed since
     */
    @Override
    public void close() {
        releaseOrThrow();
    }
}
