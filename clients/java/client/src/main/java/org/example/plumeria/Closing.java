package org.example.plumeria;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import org.example.plumeria.wire.Call;

/** Shuts a client down (C5). Methods that wait must run outside a step. */
final class Closing {
    /** How long to wait for users, unless the lease is shorter or a user is guaranteed more time. */
    private static final long USERS_WAIT = 15 * Clerk.SECOND;

    private Closing() {}

    static void close(Clerk clerk) {
        clerk.hooks.refuseInHook();
        closeWhen(clerk, 0, () -> true);
    }

    /** Starts closing in the same step that finds the condition true. Returns false if that does not happen in time. */
    private static boolean closeWhen(Clerk clerk, long time, BooleanSupplier condition) {
        List<HoldState> users = new ArrayList<>();
        AtomicBoolean isFirst = new AtomicBoolean();
        boolean hasBegun = clerk.await(time, () -> {
            boolean isDue = condition.getAsBoolean();
            isFirst.set(isDue && begin(clerk, users));
            return isDue;
        });
        if (!isFirst.get()) {
            return hasBegun && clerk.await(Long.MAX_VALUE, () -> clerk.isStopped);
        }
        try {
            Session session = clerk.session;
            if (session != null) {
                end(clerk, session, users);
            }
            return true;
        } finally {
            clerk.getOrClose(() -> {
                clerk.stop();
                return true;
            });
            clerk.events.flush();
        }
    }

    static void closeAfterSections(Clerk clerk) {
        clerk.hooks.refuseInHook();
        clerk.step(() -> {
            // The JVM may exit before the client closes, so run the hooks for cached locks first.
            if (clerk.sections.needSession()) {
                idleLocks(clerk).forEach(LocalLock::giveUp);
            }
        });
        if (closeWhen(clerk, userStopTimeout(clerk), () -> !clerk.sections.needSession())) {
            return;
        }
        clerk.log(Level.WARNING, "the client will close once its locks are released, or when the JVM exits", null);
        clerk.callbacks.execute(() -> {
            try {
                closeWhen(clerk, Long.MAX_VALUE, () -> !clerk.sections.needSession());
            } catch (PlumeriaException e) {
                clerk.log(Level.WARNING, "the client did not close cleanly; its locks will expire with its lease", e);
            }
        });
    }

    /** Returns false if another caller is already closing the client. */
    private static boolean begin(Clerk clerk, List<HoldState> users) {
        if (clerk.isClosing) {
            return false;
        }
        clerk.isClosing = true;
        clerk.failWaiters(clerk::closed);
        clerk.holds().stream().filter(hold -> !hold.belongsToHook()).forEach(users::add);
        users.forEach(hold -> hold.invalidate(Loss.CLOSED));
        return true;
    }

    private static long userStopTimeout(Clerk clerk) {
        return Math.min(clerk.settings.lease().toNanos(), USERS_WAIT);
    }

    private static void end(Clerk clerk, Session session, List<HoldState> users) {
        boolean areUsersLeft = !clerk.await(
                userStopTimeout(clerk),
                () -> users.stream().noneMatch(hold -> hold.countsAsUser) && !clerk.sections.keepAnyGrant());
        List<LocalLock> idle = clerk.get(() -> idleLocks(clerk));
        if (areUsersLeft || clerk.settings.onRevoke() != null) {
            boolean needsHook = clerk.get(() -> {
                idle.forEach(LocalLock::giveUp);
                return clerk.settings.onRevoke() != null && idle.stream().anyMatch(lock -> lock.grant != null);
            });
            if (!clerk.await(session.lease.length(), () -> idle.stream().allMatch(lock -> lock.grant == null))
                    || (needsHook && clerk.session != session)) {
                PlumeriaException failure = new PlumeriaException(
                        "",
                        "the revoke hook did not succeed before the client closed, "
                                + "so locks stay held until the lease expires");
                failure.initCause(clerk.hooks.lastFailure);
                throw failure;
            }
        }
        if (areUsersLeft) {
            // The session is left to expire, so all guarantees are kept and the lock delay applies.
            clerk.log(
                    Level.WARNING,
                    "the client is closing while guards are open, so their locks stay held until the lease expires; "
                            + "close all guards before the client",
                    null);
            clerk.await(clerk.get(clerk::answerTimeout), () -> idle.stream().allMatch(LocalLock::isBlank));
        } else if (!closeOnCluster(clerk, session)) {
            throw clerk.unavailable("", false);
        }
    }

    private static List<LocalLock> idleLocks(Clerk clerk) {
        return clerk.locks.values().stream()
                .filter(lock -> (lock.users == 0 && !lock.isUnderStaleSection()) || lock.isInHook)
                .toList();
    }

    /** Returns whether the cluster has ended the session. */
    private static boolean closeOnCluster(Clerk clerk, Session session) {
        if (clerk.session != session) {
            return true;
        }
        Promise<Boolean> closed = clerk.get(() -> clerk.queries.start("", Call.close(session.id), false));
        clerk.step(() -> closed.onDone(clerk::onProgress));
        boolean hasEnded =
                clerk.await(clerk.get(clerk::answerTimeout), () -> closed.isDone() || clerk.session != session);
        clerk.step(closed::cancel);
        return hasEnded;
    }

    /**
     * Stops a client after a failed step. The locks' state can no longer be trusted, so nothing is released and the
     * lease is left to expire. If this method fails too, the next step retries it.
     */
    static void afterFailure(Clerk clerk) {
        Headroom.require(Headroom.CALL_FRAMES);
        clerk.isClosing = true;
        clerk.isLive = false;
        clerk.session = null;
        clerk.keeper.stop();
        Link link = clerk.link;
        if (link != null) {
            link.end(new IOException("the client closed after an internal error"));
        }
        for (HoldState hold : clerk.holds()) {
            hold.invalidate(Loss.CLOSED);
            hold.countsAsUser = false;
        }
        for (Waiter<?> waiter : clerk.waiters) {
            waiter.result.fail(clerk.closed(waiter.name));
            waiter.report(Listener.Outcome.ERROR);
        }
        clerk.log(
                Level.ERROR,
                "an internal error closed the client; its locks will be freed when the lease expires. "
                        + "Restart the application, and report this error with its stack trace",
                clerk.failure);
        clerk.stop();
        clerk.callbacks.execute(clerk.settings.onSessionLost());
    }

    /** Ends the session as if it had expired. */
    static void loseSession(Clerk clerk) {
        Optional<Session> abandoned = clerk.get(() -> {
            Session session = clerk.session;
            if (session != null) {
                // Until the cluster responds, no acquisition starts and no lock is given back.
                session.isAbandoned = true;
                clerk.isLive = false;
                clerk.holds().forEach(hold -> hold.invalidate(Loss.SESSION_LOST));
            }
            return Optional.ofNullable(session);
        });
        abandoned.ifPresent(session -> {
            closeOnCluster(clerk, session);
            clerk.step(() -> {
                if (clerk.session == session) {
                    clerk.endSession("the test simulated a loss");
                }
            });
        });
    }
}
