package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.concurrent.Executor;
import org.jspecify.annotations.Nullable;

/** Runs the revoke hook. A grant that was used is only given back after its hook has succeeded (L17). */
final class Hooks {
    /** Enough concurrency to overlap the hooks' waits without overloading a store. */
    private static final int CONCURRENCY_MAX = 32;
    /** The pause after a failed hook doubles with each consecutive failure. */
    private static final long PAUSE_MIN = 50 * Clerk.MS;

    private static final long PAUSE_MAX = 5 * Clerk.SECOND;

    private final Clerk clerk;
    private final @Nullable RevokeHook hook;
    private final Executor threads =
            Threads.withCurrentLoader(Threads.pool(CONCURRENCY_MAX, work -> new HookThread(this, work)));

    volatile @Nullable Throwable lastFailure;

    private static final class HookThread extends Thread {
        final Hooks owner;

        HookThread(Hooks owner, Runnable work) {
            super(work, "plumeria-hook");
            this.owner = owner;
        }
    }

    Hooks(Clerk clerk, @Nullable RevokeHook hook) {
        this.clerk = clerk;
        this.hook = hook;
    }

    /** A hook that waits for its own client could end up waiting for itself. */
    void refuseInHook() {
        if (hook != null && Thread.currentThread() instanceof HookThread thread && thread.owner == this) {
            throw new IllegalStateException(
                    "a revoke hook must not acquire locks with its own client or close it, because that can deadlock");
        }
    }

    /** Returns false if the client has no hook. */
    boolean start(LocalLock lock, Grant grant) {
        RevokeHook chosen = hook;
        if (chosen != null) {
            lock.isInHook = true;
            threads.execute(() -> clerk.runOrClose(() -> run(chosen, lock, grant)));
        }
        return chosen != null;
    }

    /** However a hook ends, settling the lock restarts it if it is still needed. */
    private void run(RevokeHook chosen, LocalLock lock, Grant grant) {
        HoldState hold = new HoldState(clerk, lock.name, grant.token, lock.singletonList, List.of(), null);
        if (!clerk.get(() -> begin(hold, lock, grant))) {
            return;
        }
        try {
            chosen.beforeRelease(new Hold(hold));
            clerk.step(() -> end(hold, lock, null));
        } catch (Throwable failure) {
            clerk.log(
                    Level.WARNING,
                    "the revoke hook for '" + lock.name + "' failed; the client keeps the lock and tries again",
                    failure);
            clerk.step(() -> end(hold, lock, failure));
        }
    }

    private boolean begin(HoldState hold, LocalLock lock, Grant grant) {
        if (!clerk.isLive || lock.grant != grant || lock.isForced()) {
            resume(lock);
            return false;
        }
        lock.users++;
        clerk.add(hold);
        return true;
    }

    private void end(HoldState hold, LocalLock lock, @Nullable Throwable failure) {
        boolean wasValid = hold.loss == null;
        hold.invalidate(Loss.RELEASED);
        hold.stopCounting();
        if (wasValid && failure != null) {
            lastFailure = failure;
            clerk.after(
                    Pace.exponentialBackoff(PAUSE_MIN, lock.heldGrant().hookFailures++, PAUSE_MAX), () -> resume(lock));
            return;
        }
        if (wasValid) {
            lock.release();
        }
        resume(lock);
    }

    private void resume(LocalLock lock) {
        lock.isInHook = false;
        clerk.markDirty(lock);
    }
}
