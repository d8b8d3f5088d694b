package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.concurrent.CancellationException;
import org.example.plumeria.wire.Answers.Written;
import org.example.plumeria.wire.Call;

/** The use of a lock, or of a set of locks with one token. Any thread may close it. */
public final class Guard extends Hold implements AutoCloseable {
    private static final int VALUE_MAX_BYTES = 1024;

    private static final long UNREAD = -1;

    /** The grant of each lock, in the same order. */
    private final List<Grant> grants;

    private final Caching caching;
    /** The result of the first read of the token. */
    private volatile long readToken = UNREAD;

    Guard(Clerk clerk, List<LocalLock> locks, Caching caching) {
        super(clerk, locks.get(0).name, locks.get(0).heldGrant().token, locks);
        this.caching = caching;
        grants = locks.size() == 1
                ? locks.get(0).heldGrant().alone
                : locks.stream().map(LocalLock::heldGrant).toList();
        for (int i = 0; i < grants.size(); i++) {
            grants.get(i).lastUser = this;
        }
    }

    Mode mode(LocalLock lock) {
        return grants.get(locks.indexOf(lock)).mode;
    }

    @Override
    public long token() {
        return readToken == UNREAD ? clerk.getOrClose(this::readFirst) : readToken;
    }

    private long readFirst() {
        if (readToken != UNREAD) {
            return readToken;
        }
        boolean isShared = false;
        for (int i = 0; i < grants.size(); i++) {
            Grant grant = grants.get(i);
            if (grant.mode == Mode.EXCLUSIVE && grant.lastUser != this) {
                isShared |= caching != Caching.EXPLICIT;
            } else if (grant.mode == Mode.EXCLUSIVE) {
                grant.isTokenRead = true;
                grant.isLastUse |= caching != Caching.EXPLICIT;
                clerk.touch(locks.get(i));
            }
        }
        readToken = isShared ? 0 : unreadToken();
        if (isShared) {
            clerk.log(
                    Level.WARNING,
                    "the token of '" + name()
                            + "' was first read after its use had ended, and a later use had the same grant; "
                            + "it gets token 0, which each fence refuses; read the token before the release",
                    null);
        }
        return readToken;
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
        Promise<T> answer = clerk.get(() -> {
            check();
            return query(call);
        });
        try {
            answer.await(Long.MAX_VALUE);
            if (answer.failure() instanceof CancellationException) {
                check();
            }
            return answer.get();
        } finally {
            clerk.step(answer::cancel);
        }
    }

    /** Starts a call that is cancelled when the guard becomes invalid. */
    <T> Promise<T> query(Call<T> call) {
        Promise<T> answer = clerk.queries.start(name(), call, false);
        answer.cancelOn(ended());
        return answer;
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
     * Ends the use. Unless the lock stays cached, this waits at most 1 s until the release is written. Further
     * calls do nothing.
     *
     * @throws LockLostException if the lock was lost before
     */
    @Override
    public void close() {
        releaseOrThrow();
    }
}
