package org.example.plumeria;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.example.plumeria.wire.Answers.Written;
import org.example.plumeria.wire.Call;

/** The use of a lock, or of a set of locks with one token. Any thread may close it (C8). */
public final class Guard extends Hold implements AutoCloseable {
    private static final int VALUE_MAX_BYTES = 1024;

    Guard(Clerk clerk, long token, List<LocalLock> locks) {
        super(clerk, locks.get(0).name, token, locks);
    }

    /**
     * Shows a text to all clients that inspect or watch the lock, such as the address of a leader. The value ends
     * with this use.
     *
     * @param value at most 1,024 bytes
     * @throws LockLostException if the lock is lost before a primary has answered
     * @throws InterruptedException if the thread is interrupted
     */
    public void publish(String value) throws InterruptedException {
        Names.checkText("a value", value, VALUE_MAX_BYTES);
        if (locks.size() > 1) {
            throw new IllegalArgumentException("a value belongs to one lock, and this guard has " + locks.size());
        }
        checked(ask(Call.publish(nextWrite(), value)));
    }

    /** Numbers a value or mark. */
    Call.Write nextWrite() {
        return clerk.get(() -> {
            check();
            locks.get(0).endAfterUse();
            Session session = clerk.openSession();
            return new Call.Write(session.id, name(), unreadToken(), ++session.writes);
        });
    }

    /** Makes a call about the grant. It waits as long as the guard is valid. */
    <T> T ask(Call<T> call) throws InterruptedException {
        CompletableFuture<T> answer = clerk.get(() -> {
            check();
            return clerk.queries.start(name(), call, false);
        });
        try {
            Waits.awaitAny(answer, ended());
            if (!answer.isDone()) {
                check();
            }
            return Waits.await(answer);
        } finally {
            answer.cancel(false);
        }
    }

    /** Throws if the write has met a loss or a limit. */
    Written checked(Written written) {
        if (!written.isHeld()) {
            // Unless the guard has ended meanwhile, the notice of a forced release is on its way.
            clerk.step(() -> {
                if (loss == null) {
                    locks.get(0).onForced(unreadToken());
                }
            });
            check();
        }
        if (written.limit() != null) {
            throw new RefusedException(name(), written.limit());
        }
        return written;
    }

    /**
     * Ends the use. Unless the lock stays cached, this waits at most 1 s until the release is written (C2). Further
     * calls do nothing.
     *
     * @throws LockLostException if the lock was lost before
     */
    @Override
    public void close() {
        releaseOrThrow();
    }
}
