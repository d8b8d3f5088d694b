package org.example.plumeria;

import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.SequencedSet;
import java.util.Set;
import org.example.plumeria.Outbox.Due;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Notice;
import org.example.plumeria.wire.Outcome;
import org.jspecify.annotations.Nullable;

/**
 * The client's state for one lock name.
 *
 * <p>Users, answers and notices only record facts, and {@link #settle} decides what to do about them. A lock has at
 * most one pending request (L13), and notices only take effect while it has none, so the order in which answers and
 * notices arrive does not matter. Only a forced release invalidates the guards immediately (L23).
 *
 * <p>A plain release does not count as pending, and an acquire may follow it at once. If that acquire overtakes it, the
 * primary reports the old grant as already held, and the client never uses such a grant.
 */
final class LocalLock implements Outbox.Requester, WaitCheck.Acquire {
    /** An acquire that is waiting in the primary's queue. */
    record Place(long number, Mode mode, boolean isSet) {}

    private enum Step {
        NONE(Due.NONE),
        RELEASE(Due.FREEING),
        CANCEL(Due.FREEING),
        REPEAT(Due.REPEATING),
        CLAIM(Due.ASKING),
        ACQUIRE(Due.ASKING),
        ACQUIRE_SET(Due.ASKING);

        final Due due;

        Step(Due due) {
            this.due = due;
        }
    }

    final String name;
    final List<LocalLock> singletonList = List.of(this);
    /** In arrival order. */
    final SequencedSet<LockWaiter> waiters = new LinkedHashSet<>();
    /** The waiters that have not learned yet that the lock is in use. */
    final Set<LockWaiter> uninformedWaiters = new LinkedHashSet<>();
    /** See {@link Sections}. */
    final List<HoldState> staleSections = new ArrayList<>();
    /** Number of holds that rely on the grant, including invalid ones that still have guaranteed time left (L28). */
    int users;
    /** Monotonic time at which the last user stopped. */
    long usedAt;
    /** Whether the revoke hook is running, or is pausing after a failure. */
    boolean isInHook;

    boolean hasPendingRequest;
    boolean isDirty;

    @Nullable
    Grant grant;

    private final Clerk clerk;
    private @Nullable Place place;
    /** Whether the client must resend the queued acquire to learn its state (L11). */
    private boolean isPlaceStale;

    private Due due = Due.NONE;
    /** Token of a grant that must be released, or 0. */
    private long tokenToRelease;
    /** Token of an unanswered plain release, or 0. */
    private long releasingToken;
    /** Highest token that the primary has confirmed as released, or whose plain release was sent. */
    private long releasedToken;
    /** Highest token that an operator has forcibly released. */
    private long forcedToken;
    /** Token of a forced release that the client has not acknowledged, or 0. */
    private long unacknowledgedToken;

    private @Nullable Notice grantNotice;
    private @Nullable Notice revokeNotice;

    LocalLock(Clerk clerk, String name) {
        this.clerk = clerk;
        this.name = name;
    }

    @Nullable
    LockWaiter front() {
        return waiters.isEmpty() ? null : waiters.getFirst();
    }

    private boolean hasClaims() {
        return !clerk.claims.isEmpty() && clerk.claims.containsKey(this);
    }

    /** Returns a copy, in arrival order. */
    List<Claim> claims() {
        return List.copyOf(clerk.claims.getOrDefault(this, List.of()));
    }

    Grant heldGrant() {
        return Objects.requireNonNull(grant);
    }

    /** Whether the session is neither holding nor requesting the lock. */
    boolean isBlank() {
        return grant == null && place == null && tokenToRelease == 0 && releasingToken == 0 && !hasPendingRequest;
    }

    boolean isReleasing(long token) {
        return tokenToRelease == token || releasingToken == token;
    }

    boolean isReleaseDue() {
        return due == Due.FREEING && tokenToRelease != 0;
    }

    boolean hasConflictingUser(Mode mode) {
        return users > 0 && !isInHook && grant != null && (grant.mode == Mode.EXCLUSIVE || mode == Mode.EXCLUSIVE);
    }

    /** Whether the only hold might never reach the application, in which case try-acquires must wait for it. */
    boolean isHeldTentatively() {
        return users > 0 && !isInHook && grant != null && grant.lastUser != null && grant.lastUser.isTentative;
    }

    boolean isHeldByRun() {
        return users > 0 && grant != null && grant.lastUser != null && grant.lastUser.isRun;
    }

    /** Whether the grant and its current users allow another user. */
    boolean admits(Mode mode, Caching caching) {
        Grant held = grant;
        if (held == null
                || held.mode != mode
                || held.token <= forcedToken
                || held.isSpent
                || isInHook
                || hasPendingRequest) {
            return false;
        }
        if (mode == Mode.SHARED) {
            return users > 0 || !held.isLastAcquisition;
        }
        return users == 0 && !held.isLastAcquisition && (!held.isTokenRead || caching == Caching.EXPLICIT);
    }

    void onStarted(Caching caching) {
        users++;
        heldGrant().onStarted(caching);
        clerk.cache.endTrial(this, true);
    }

    void onStopped() {
        users--;
        usedAt = clerk.now;
        clerk.markDirty(this);
    }

    boolean isUnderStaleSection() {
        Grant held = grant;
        return !staleSections.isEmpty()
                && held != null
                && staleSections.stream().anyMatch(section -> section.token == held.token);
    }

    /** An application that reacquires after a loss gets a new grant, even inside its stale critical section. */
    private boolean isKeptForStaleSection() {
        return isUnderStaleSection() && waiters.stream().noneMatch(LockWaiter::passesStaleSections);
    }

    /**
     * Called when a renewal sent at this time has listed all revokes. If there was none for this lock, the other
     * session has given up.
     */
    void onRevokesListed(long sentAt) {
        if (heldGrant().wantedAt < sentAt) {
            heldGrant().isWanted = false;
            clerk.yieldingLocks.remove(this);
            clerk.markDirty(this);
        }
    }

    /** A grant with a value or a mark is not cached (L27). */
    void endAfterAcquisition() {
        heldGrant().isLastAcquisition = true;
    }

    /** Gives the grant back once its users have finished. */
    void giveUp() {
        if (grant != null) {
            grant.isSpent = true;
            clerk.markDirty(this);
        }
    }

    @Override
    public long queuedNumber() {
        return place == null ? 0 : place.number();
    }

    @Override
    public void askAgain() {
        isPlaceStale = place != null;
        clerk.markDirty(this);
    }

    /** Forgets all state that belongs to the session. */
    void onSessionEnded() {
        drop();
        waiters.forEach(waiter -> waiter.number = 0);
        place = null;
        grantNotice = revokeNotice = null;
        tokenToRelease = releasingToken = releasedToken = forcedToken = unacknowledgedToken = 0;
        hasPendingRequest = false;
        due = Due.NONE;
        clerk.markDirty(this);
    }

    void onForced(long token) {
        unacknowledgedToken = token;
        if (token > forcedToken) {
            forcedToken = token;
            if (isForced()) {
                clerk.force(hold -> hold.locks.contains(this));
                staleSections.stream()
                        .filter(section -> section.token == token)
                        .toList()
                        .forEach(clerk.sections::end);
            }
        }
        clerk.markDirty(this);
    }

    /** Records a notice, keeping the latest grant and the latest revoke for {@link #applyNotices}. */
    void onNotice(Notice notice) {
        if (notice.kind() == Notice.Kind.FORCED) {
            onForced(notice.token());
        } else if (notice.kind() == Notice.Kind.GRANTED) {
            if (grantNotice == null || notice.token() > grantNotice.token()) {
                grantNotice = notice;
            }
        } else {
            // For the same grant, a request to release it supersedes a request to share it.
            boolean keepsShared = notice.flag();
            if (revokeNotice == null
                    || notice.token() > revokeNotice.token()
                    || (notice.token() == revokeNotice.token() && !keepsShared)) {
                revokeNotice = notice;
            }
            // The primary may have granted the acquire, with the grant notice lost or delayed.
            isPlaceStale |= place != null && notice.token() > releasedToken;
        }
        clerk.markDirty(this);
    }

    /** Takes every action that the recorded facts allow. Only called by {@link Clerk#settle}. */
    void settle() {
        if (!hasPendingRequest) {
            applyNotices();
            if (hasClaims()) {
                claims().forEach(claim -> claim.settle(this));
            }
            if (isForced()) {
                // The release acknowledges the forced release, so it must wait until all users have stopped (L23).
                if (users == 0) {
                    release();
                }
            } else if (grant != null && clerk.isLive) {
                serve(grant);
            }

            // If a lock set's request has lost its place or grant on this lock, it must request all its locks again.
            LockWaiter first = front();
            if (first != null && first.number != 0 && !isAssembling(first)) {
                first.abandonSetRequest();
            }
        }
        if (isKeptForStaleSection()) {
            // A shared critical section does not conflict with a stale shared one, but needs a new grant.
            waiters.forEach(LockWaiter::warnOfStaleSection);
        }
        if (!uninformedWaiters.isEmpty() && !isHeldTentatively() && isKnownInUse()) {
            List.copyOf(uninformedWaiters).forEach(Waiter::onInUse);
            uninformedWaiters.clear();
        }
        due = clerk.setDue(this, due, nextStep().due);
        if (isBlank() && waiters.isEmpty() && !isInHook && staleSections.isEmpty() && !hasClaims()) {
            clerk.locks.remove(name, this);
        }
    }

    /** Whether a waiter may report "in use": this client needs the lock, or the primary has queued it (L18). */
    private boolean isKnownInUse() {
        return users > 0 || isInHook || place != null || isBehindBusySet() || isKeptForStaleSection();
    }

    private boolean isBehindBusySet() {
        LockWaiter first = front();
        return first != null && first.isSet() && first.isKnownInUse;
    }

    /** Applies the recorded notices. The lock must have no pending request. */
    private void applyNotices() {
        if (place != null && grantNotice != null && grantNotice.acquire() == place.number()) {
            onGranted(place, grantNotice.token(), grantNotice.flag());
        }
        grantNotice = null;

        // A release acknowledges a forced release (L23). If the client still has that grant, settle releases it.
        if (unacknowledgedToken != 0 && tokenToRelease == 0) {
            if (grant == null || grant.token > unacknowledgedToken) {
                // The ended grant may belong to the queued acquire, which would then have lost its place.
                tokenToRelease = unacknowledgedToken;
                isPlaceStale = place != null;
            }
            unacknowledgedToken = 0;
        }

        Notice revoke = revokeNotice;
        if (revoke == null) {
            return;
        }
        if (revoke.token() > releasedToken) {
            boolean keepsShared = revoke.flag();
            if (grant == null && (place != null || tokenToRelease != 0)) {
                return; // The revoke can concern a grant that is on its way.
            } else if (grant == null) {
                // The client does not know about this grant, which blocks other sessions until it is released (L12).
                tokenToRelease = revoke.token();
            } else if (grant.token == revoke.token() && (grant.mode == Mode.EXCLUSIVE || !keepsShared)) {
                onWanted(grant);
            }
        }
        revokeNotice = null;
    }

    private void onGranted(Place asked, long token, boolean othersWait) {
        place = null;
        clerk.greatestToken = Math.max(clerk.greatestToken, token);
        grant = new Grant(token, asked.mode(), asked.number());
        if (othersWait) {
            onWanted(grant);
        }
    }

    private void onWanted(Grant held) {
        held.onWanted(clerk.arrivals, clerk.now);
        if (held.mode == Mode.SHARED) {
            clerk.yieldingLocks.add(this);
        }
    }

    /** Starts waiters in order, and gives an idle grant back unless it stays cached. */
    private void serve(Grant held) {
        LockWaiter first = front();
        while (first != null && held.hasTurn(first.arrival, clerk.now) && first.tryStart()) {
            first = front();
        }
        if (users > 0 || isInHook || (first != null && isAssembling(first)) || isKeptForStaleSection()) {
            return;
        }

        Caching caching = held.lastCaching;
        // A session never waits for a lock that it holds (L15, L19).
        boolean mayStay = first == null && !held.isSpent && !held.isLastAcquisition && !held.isWanted;
        if (caching != null && mayStay) {
            if (held.cachedAs == caching || held.cachedAs == Caching.EXPLICIT) {
                return;
            } else if (clerk.cache.admits(this, caching)) {
                held.cachedAs = caching;
                return;
            }
        }

        // The grant is being given back. This step runs again if the hook fails, but must only warn once.
        if (isUnderStaleSection() && held.hookFailures == 0) {
            clerk.log(
                    Level.WARNING,
                    "'" + name + "': a critical section that lost the lock is still running, "
                            + "and may overlap with the next holder; make it stop when the lock is lost",
                    null);
        }
        held.isSpent = true;
        // A grant that was never used needs no hook.
        boolean wasUsed = caching != null;
        boolean hasStartedHook = wasUsed && clerk.hooks.start(this, held);
        if (!hasStartedHook) {
            release();
        }
    }

    /** Stops using the grant, and lets the next request release it. */
    void release() {
        tokenToRelease = heldGrant().token;
        drop();
    }

    private void drop() {
        clerk.cache.endTrial(this, false);
        grant = null;
        clerk.cache.remove(this);
        clerk.yieldingLocks.remove(this);
    }

    boolean isForced() {
        return grant != null && grant.token <= forcedToken;
    }

    /** Whether this lock set's request has a place or a usable grant on this lock. */
    private boolean isAssembling(LockWaiter waiter) {
        long number = waiter.number;
        return number != 0
                && ((place != null && place.number() == number)
                        || (grant != null && grant.requestNumber == number && !isForced()));
    }

    /** Returns the request that the lock needs next. */
    private Step nextStep() {
        if (hasPendingRequest) {
            return Step.NONE;
        }
        Step step = neededStep();
        // A lock set could overtake a release and end its grant, and other requests are too rare to optimize.
        return releasingToken == 0 || step == Step.ACQUIRE ? step : Step.NONE;
    }

    private Step neededStep() {
        if (tokenToRelease != 0) {
            return Step.RELEASE;
        }
        if (grant != null) {
            return Step.NONE;
        }
        if (hasClaims()) {
            return Step.CLAIM;
        }

        LockWaiter first = front();
        if (place != null) {
            if (first == null || !canUse(first, place)) {
                return Step.CANCEL;
            }
            return isPlaceStale ? Step.REPEAT : Step.NONE;
        }

        if (first == null || first.awaitsFirstAnswer()) {
            return Step.NONE;
        }
        if (!first.isSet()) {
            return Step.ACQUIRE;
        }
        // One request asks for all locks of a set (L19), so each of them must be ready for it.
        return first.isSetReadyToSend() ? Step.ACQUIRE_SET : Step.NONE;
    }

    /** Whether a grant for this place would suit the waiter. Only single-lock waiters can inherit a place. */
    private boolean canUse(LockWaiter waiter, Place queued) {
        if (waiter.isSet() || queued.isSet()) {
            return waiter.number == queued.number();
        }
        return waiter.mode(this) == queued.mode();
    }

    /** The request is only built when it is sent, so that a release and the next acquire can be combined. */
    @Override
    public Outbox.@Nullable Entry nextRequest(Outbox outbox) {
        due = Due.NONE;
        Step step = nextStep();
        hasPendingRequest |= step != Step.NONE;
        return switch (step) {
            case NONE -> null;
            case RELEASE -> requestRelease(outbox);
            case CANCEL -> requestCancel(outbox, Objects.requireNonNull(place));
            case REPEAT -> askAgain(Objects.requireNonNull(place));
            case CLAIM -> claims().get(0).ask(outbox);
            case ACQUIRE ->
                requestAcquire(outbox, Objects.requireNonNull(front()).mode(this));
            case ACQUIRE_SET -> Objects.requireNonNull(front()).requestSet(outbox);
        };
    }

    private Outbox.Entry requestAcquire(Outbox outbox, Mode mode) {
        return outbox.number(
                Command.acquire(name, mode == Mode.EXCLUSIVE),
                wrapHandler((number, outcome) -> onAcquire(new Place(number, mode, false), outcome)));
    }

    private Outbox.Entry askAgain(Place asked) {
        isPlaceStale = false;
        return new Outbox.Entry(
                new Call.Request(asked.number(), Command.acquire(name, asked.mode() == Mode.EXCLUSIVE)),
                wrapHandler((number, outcome) -> {
                    // After a rejection, the acquire may still have its place or a grant. A cancel removes either.
                    if (!outcome.isRefusal()) {
                        onAcquire(asked, outcome);
                    }
                }));
    }

    /** A cancel also ends the grant, if the primary has issued one in the meantime (L12). */
    private Outbox.Entry requestCancel(Outbox outbox, Place asked) {
        place = null;
        return cancel(outbox, asked.number());
    }

    Outbox.Entry cancel(Outbox outbox, long acquire) {
        return outbox.number(Command.cancel(name, acquire), wrapHandler((number, outcome) -> {}));
    }

    /** Builds the release or transfer. If possible, a release also requests the lock again for the first waiter. */
    private Outbox.Entry requestRelease(Outbox outbox) {
        Map<LocalLock, Transfer> transfers = clerk.openSession().transfers;
        Transfer transfer = transfers.isEmpty() ? null : transfers.get(this);
        if (transfer != null && transfer.isDue()) {
            return transfer.ask(outbox);
        }
        long token = tokenToRelease;
        LockWaiter first = front();
        Mode next = first != null && !first.isSet() && grant == null && place == null ? first.mode(this) : null;
        if (next == null && token > forcedToken) {
            return requestPlainRelease(outbox, token);
        }
        return outbox.number(
                next == null
                        ? Command.release(name, token)
                        : Command.releaseAndRequeue(name, token, next == Mode.EXCLUSIVE),
                wrapHandler((number, outcome) -> {
                    onRelease(token, outcome);
                    Outcome requeued = outcome.requeued();
                    if (next != null && requeued != null) {
                        onAcquire(new Place(number, next, false), requeued);
                    }
                }));
    }

    /** Lets the next acquire follow without waiting for the answer, since a release cannot be rejected (L13). */
    private Outbox.Entry requestPlainRelease(Outbox outbox, long token) {
        hasPendingRequest = false;
        releasingToken = token;
        onReleased(token);
        return outbox.number(Command.release(name, token), (number, outcome) -> {
            releasingToken = 0;
            // An acquire that has overtaken the release may have reported the grant again.
            onReleased(token);
            clerk.markDirty(this);
        });
    }

    void onRelease(long token, Outcome outcome) {
        if (!outcome.isRefusal()) {
            onReleased(token);
        }
    }

    private void onReleased(long token) {
        releasedToken = Math.max(releasedToken, token);
        tokenToRelease = tokenToRelease == token ? 0 : tokenToRelease;
    }

    /** Wraps the handler with the work common to all outcomes. A rejection fails all waiters. */
    private Outbox.Handler wrapHandler(Outbox.Handler handler) {
        return (number, outcome) -> {
            hasPendingRequest = false;
            handler.onOutcome(number, outcome);
            if (outcome.isRefusal()) {
                List.copyOf(waiters).forEach(waiter -> waiter.fail(RefusedException.of(name, outcome)));
            }
            clerk.markDirty(this);
        };
    }

    /** Any outcome not handled here leaves the session without a place, so the waiters ask again. */
    void onAcquire(Place asked, Outcome outcome) {
        place = outcome.kind() == Outcome.Kind.QUEUED ? asked : null;
        if (outcome.kind() == Outcome.Kind.GRANTED) {
            onGranted(asked, outcome.token(), outcome.othersWait());
        } else if (outcome.kind() == Outcome.Kind.ALREADY_HELD) {
            tokenToRelease = outcome.token(); // The client does not know this grant, so it does not use it.
        }
        isPlaceStale &= place != null;
    }
}
