package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.example.plumeria.wire.Call;

/** The end of a client (C5). It runs under the clerk's mutex, which each wait frees. */
final class Closing {
    /** Longest wait for users, unless the lease is shorter or a user has a promise. */
    private static final long USERS_WAIT = 15 * Clerk.SECOND;

    private Closing() {}

    static void close(Clerk clerk) {
        clerk.hooks.refuseInHook();
        if (clerk.isClosing) {
            clerk.awaitUntil(Long.MAX_VALUE, () -> clerk.isStopped);
            return;
        }
        clerk.isClosing = true;
        clerk.failWaiters(ClosedException::new);
        try {
            Session session = clerk.session;
            if (session != null) {
                end(clerk, session);
            }
        } finally {
            clerk.stop();
        }
    }

    private static void end(Clerk clerk, Session session) {
        long length = session.lease.length();
        List<Hold> users = clerk.holds().stream()
                .filter(hold -> hold instanceof Guard || hold instanceof Permit)
                .toList();
        users.forEach(hold -> hold.invalidate(Loss.CLOSED));
        clerk.awaitUntil(
                clerk.now + Math.min(length, USERS_WAIT), () -> users.stream().noneMatch(hold -> hold.counts));
        boolean areUsersLeft = users.stream().anyMatch(hold -> hold.counts);

        List<LocalLock> idle = clerk.locks.values().stream()
                .filter(lock -> lock.users == 0 || lock.isInHook)
                .toList();
        if (areUsersLeft || clerk.settings.onRevoke() != null) {
            boolean needsHook =
                    clerk.settings.onRevoke() != null && idle.stream().anyMatch(lock -> lock.grant != null);
            idle.forEach(LocalLock::giveUp);
            if (!clerk.awaitUntil(clerk.now + length, () -> idle.stream().allMatch(lock -> lock.grant == null))
                    || (needsHook && clerk.session != session)) {
                PlumeriaException failure = new PlumeriaException(
                        "", "the revoke hook has not succeeded, so locks stay taken until the lease ends");
                failure.initCause(clerk.hooks.lastFailure);
                throw failure;
            }
        }
        if (areUsersLeft) {
            // The session ends with its lease, so each promise holds and the lock delay applies.
            clerk.log(
                    Level.WARNING,
                    "the client closes while guards are open, so their locks stay taken until the lease ends",
                    null);
            clerk.awaitUntil(
                    clerk.now + clerk.answerTimeout(), () -> idle.stream().allMatch(LocalLock::isBlank));
        } else if (!tellCluster(clerk, session)) {
            throw clerk.unavailable("", false);
        }
    }

    /** Returns whether the cluster has ended the session. */
    @SuppressWarnings("FutureReturnValueIgnored") // The action only wakes this thread.
    static boolean tellCluster(Clerk clerk, Session session) {
        if (clerk.session != session) {
            return true;
        }
        CompletableFuture<Boolean> closed = clerk.queries.start("", Call.close(session.id), false);
        closed.whenComplete((done, failure) -> clerk.progress.signalAll());
        boolean hasEnded =
                clerk.awaitUntil(clerk.now + clerk.answerTimeout(), () -> closed.isDone() || clerk.session != session);
        closed.cancel(false);
        return hasEnded;
    }

    /** Ends the session as if it had expired. */
    static void loseSession(Clerk clerk) {
        Session session = clerk.session;
        if (session == null) {
            return;
        }
        // Until the cluster has answered, no user starts and no lock goes back.
        session.isAbandoned = true;
        clerk.isLive = false;
        clerk.holds().forEach(hold -> hold.invalidate(Loss.SESSION_LOST));
        tellCluster(clerk, session);
        if (clerk.session == session) {
            clerk.endSession("a test has ended it");
        }
    }
}
