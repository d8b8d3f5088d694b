package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.util.Collection;
import java.util.LinkedHashSet;
import java.util.SequencedSet;
import org.jspecify.annotations.Nullable;

/** Logs calls that have waited for 5 s (C15). One timer serves all waiters, so a short wait costs almost nothing. */
final class LongWaits {
    private static final long THRESHOLD = 5 * Clerk.SECOND;
    /** Minimum interval between log lines. */
    private static final long LINE_INTERVAL = 10 * Clerk.SECOND;
    /** Minimum interval between checks, since each one iterates over all earlier waiters. */
    private static final long CHECK_INTERVAL = 100 * Clerk.MS;
    /** Maximum number of logged names that the client remembers. */
    private static final int NAMES_MAX = 1000;

    private final Clerk clerk;
    /** Names that were logged and have not been acquired since, oldest first. */
    private final SequencedSet<String> loggedNames = new LinkedHashSet<>();
    /** Arrival number of the last waiter that a check found to have waited too long. */
    private long lastCheckedArrival;
    /** Monotonic time after which another line may be logged. */
    private long nextLine;

    private @Nullable Timer timer;

    LongWaits(Clerk clerk) {
        this.clerk = clerk;
    }

    void onWait() {
        if (timer == null) {
            timer = clerk.after(THRESHOLD, this::check);
        }
    }

    void onObtained(Collection<String> names) {
        if (!loggedNames.isEmpty()) {
            names.forEach(loggedNames::remove);
        }
    }

    void stop() {
        if (timer != null) {
            timer.cancel();
        }
    }

    private void check() {
        timer = null;
        for (Waiter<?> waiter : clerk.waiters) {
            long left = waiter.startedAt + THRESHOLD - clerk.now;
            if (left > 0) {
                timer = clerk.after(Math.max(left, CHECK_INTERVAL), this::check);
                return;
            } else if (waiter.arrival > lastCheckedArrival) {
                lastCheckedArrival = waiter.arrival;
                if (clerk.now >= nextLine && loggedNames.add(waiter.name)) {
                    log(waiter);
                }
            }
        }
    }

    /** For a lock set, the line mentions a lock that this client holds, if there is one. */
    private void log(Waiter<?> waiter) {
        nextLine = clerk.now + LINE_INTERVAL;
        if (loggedNames.size() > NAMES_MAX) {
            loggedNames.removeFirst();
        }
        String held = waiter.names().stream()
                .filter(name -> isHeld(name, waiter instanceof PermitWaiter))
                .findFirst()
                .orElse(null);
        String cause = !clerk.isServed()
                ? "no primary is available"
                : held != null
                        ? "it is held elsewhere in this client"
                        : "another client holds it or is ahead in the queue";
        clerk.log(
                Level.WARNING,
                "'" + (held != null ? held : waiter.name) + "': still waiting after 5 s; " + cause,
                null);
    }

    private boolean isHeld(String name, boolean isPermit) {
        if (isPermit) {
            return clerk.holds().stream().anyMatch(hold -> hold.permit != null && hold.name.equals(name));
        }
        LocalLock lock = clerk.locks.get(name);
        return lock != null && (lock.users > 0 || !lock.staleSections.isEmpty());
    }
}
