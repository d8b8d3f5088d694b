package org.example.plumeria;

import java.time.Duration;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Outcome;
import org.jspecify.annotations.Nullable;

/** Takes the place of a grant's release, so it is only sent after the guard has ended and the hook has run (C13). */
final class Transfer {
    private final Clerk clerk;
    private final Guard guard;
    private final LocalLock lock;
    private final long withinMs;
    private final byte[] secret = new byte[Ticket.SECRET_BYTES];
    /** Taken over from the guard, because only the answer determines how the acquisition ended. */
    private @Nullable Usage usage;

    private boolean isSent;
    private @Nullable Outcome outcome;

    Transfer(Guard guard, Duration within) {
        this.guard = guard;
        clerk = guard.state.clerk;
        lock = guard.state.locks.get(0);
        Durations.between("within", within, Duration.ofMillis(1), Duration.ofHours(1));
        if (guard.state.locks.size() > 1 || guard.state.mode(lock) == Mode.SHARED) {
            throw new IllegalArgumentException(
                    "only a single exclusive lock can be transferred, not a shared lock or a set");
        } else if (guard.isManaged) {
            throw new IllegalArgumentException(
                    "a reentrant lock, or the lock of a run-once job or ShedLock task, cannot be transferred");
        }
        withinMs = within.toMillis();
        Keeper.SECURE_RANDOM.nextBytes(secret);
    }

    /** Returns the ticket. Call it outside a step. */
    String run() {
        guard.state.confirmUnlessInterrupted();
        Session session = clerk.get(this::begin);
        String ticket = new Ticket(session.cluster, secret, lock.name).text();
        long limit = Math.max(session.lease.length(), clerk.get(clerk::answerTimeout));
        clerk.await(limit, () -> outcome != null || clerk.session != session);
        clerk.step(() -> end(session, ticket));
        return ticket;
    }

    private Session begin() {
        guard.state.checkNotLost("");
        clerk.openSession().transfers.put(lock, this);
        lock.giveUp();
        guard.state.isFinished = true;
        usage = guard.state.usage;
        guard.state.usage = null;
        guard.state.release(false);
        return clerk.openSession();
    }

    boolean isDue() {
        return lock.isReleasing(guard.state.token);
    }

    /** If the transfer is rejected, the release still has to be sent. */
    Outbox.Entry ask(Outbox outbox) {
        clerk.openSession().transfers.remove(lock);
        isSent = true;
        return outbox.number(Command.transfer(lock.name, guard.state.token, secret, withinMs), (number, answer) -> {
            outcome = answer;
            lock.hasPendingRequest = false;
            lock.onRelease(guard.state.token, answer);
            clerk.markDirty(lock);
            clerk.onProgress();
        });
    }

    /** Throws unless the lock is parked. If the transfer was never sent, a plain release gives the grant back. */
    private void end(Session session, String ticket) {
        session.transfers.remove(lock, this);
        PlumeriaException failure = failure(session, ticket);
        if (usage != null) {
            usage.end(
                    failure == null || failure instanceof TransferUnknownException
                            ? Listener.Outcome.TRANSFERRED
                            : failure instanceof LockLostException ? Listener.Outcome.LOST : Listener.Outcome.RELEASED);
        }
        if (failure != null) {
            throw failure;
        }
    }

    private @Nullable PlumeriaException failure(Session session, String ticket) {
        if (outcome == null) {
            return isSent ? new TransferUnknownException(lock.name, ticket) : whyUnsent(session);
        } else if (outcome.isRefusal()) {
            return RefusedException.of(lock.name, outcome);
        }
        return outcome.kind() == Outcome.Kind.RELEASED ? null : new LockLostException(lock.name, Loss.FORCED, "");
    }

    private PlumeriaException whyUnsent(Session session) {
        if (clerk.session != session) {
            return new LockLostException(lock.name, clerk.isClosing ? Loss.CLOSED : Loss.SESSION_LOST, "");
        }
        return lock.isInHook
                ? new PlumeriaException(
                        lock.name, "it was not transferred, because the revoke hook did not succeed in time")
                : clerk.unavailable(lock.name, false);
    }
}
