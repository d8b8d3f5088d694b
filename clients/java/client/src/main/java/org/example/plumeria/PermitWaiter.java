package org.example.plumeria;

import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Objects;
import java.util.SequencedSet;
import org.example.plumeria.Outbox.Due;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Notice;
import org.example.plumeria.wire.Outcome;
import org.jspecify.annotations.Nullable;

/**
 * Tracks one permit from the start of the wait until the primary confirms its release. It has at most one unanswered
 * request.
 */
final class PermitWaiter extends Waiter<Permit> implements Outbox.Requester, WaitCheck.Acquire {
    private final Semaphore semaphore;
    /** See {@link Clerk#permitQueues}. */
    private boolean isInQueue;
    /** Number of the acquire, or 0 if the primary knows nothing of this permit. */
    private long number;

    private long token;
    private int slot;
    private boolean isStale;
    /** Whether the acquire must be released. If the caller is still waiting, a new acquire follows. */
    private boolean mustRelease;

    private boolean isHeld;
    private boolean hasPendingRequest;
    Due due = Due.NONE;

    PermitWaiter(Semaphore semaphore, @Nullable Duration maxHold) {
        super(semaphore.clerk, semaphore.name, maxHold);
        this.semaphore = semaphore;
    }

    @Override
    void join() {
        if (isTry && clerk.permitQueues.containsKey(name)) {
            enterQueue();
        }
        clerk.permits.add(this);
        settle();
    }

    /** Releases the permit, whether it was granted or not (L34). */
    @Override
    void leave() {
        mustRelease = true;
        enterQueue();
        settle();
    }

    private void enterQueue() {
        isInQueue = true;
        clerk.permitQueues.computeIfAbsent(name, _ -> new LinkedHashSet<>()).add(this);
    }

    /** Also starts the try-acquires that no longer have a release ahead of them. */
    private void leaveQueue() {
        if (!isInQueue) {
            return;
        }
        isInQueue = false;
        SequencedSet<PermitWaiter> line = Objects.requireNonNull(clerk.permitQueues.get(name));
        line.remove(this);
        while (!line.isEmpty()) {
            PermitWaiter first = line.getFirst();
            if (first.result.isDone()) {
                return;
            }
            line.remove(first);
            first.isInQueue = false;
            first.settle();
        }
        clerk.permitQueues.remove(name);
    }

    @Override
    List<PermitWaiter> acquires() {
        return List.of(this);
    }

    @Override
    List<PendingTries.Target> targets() {
        return List.of(new PendingTries.Target(name, new PendingTries.OfPermit(semaphore.limit - semaphore.weight)));
    }

    /** Records whether the application holds this permit, and has neither released nor lost it. */
    void setHeld(boolean held) {
        if (held != isHeld) {
            isHeld = held;
            clerk.tries.addTaken(name, held ? semaphore.weight : -semaphore.weight);
        }
    }

    @Override
    public long queuedNumber() {
        return isKnownInUse && token == 0 && !mustRelease ? number : 0;
    }

    @Override
    public void askAgain() {
        isStale = true;
        settle();
    }

    void onSessionEnded() {
        number = token = 0;
        hasPendingRequest = mustRelease = false;
        due = Due.NONE;
        settle();
    }

    void onNotice(Notice notice) {
        if (notice.kind() == Notice.Kind.PERMIT_GRANTED) {
            token = notice.token();
            slot = (int) notice.slot();
        } else if (result.isDone()) {
            clerk.force(hold -> hold.permit == this);
        } else {
            mustRelease = true;
        }
        settle();
    }

    void settle() {
        if (hasPendingRequest) {
            return;
        }
        if (token != 0 && !mustRelease && clerk.isLive && !result.isDone()) {
            clerk.greatestToken = Math.max(clerk.greatestToken, token);
            setHeld(true);
            grant(new Permit(this, token, slot));
        }
        if (result.isDone() && number == 0) {
            clerk.permits.remove(this);
            leaveQueue();
        }
        Due kind = number == 0 ? Due.ASKING : mustRelease ? Due.FREEING : Due.REPEATING;
        due = clerk.setDue(this, due, needsRequest() ? kind : Due.NONE);
    }

    private boolean needsRequest() {
        return !hasPendingRequest
                && (number == 0 ? !result.isDone() && !isInQueue : mustRelease || (token == 0 && isStale));
    }

    @Override
    public Outbox.@Nullable Entry nextRequest(Outbox outbox) {
        due = Due.NONE;
        if (!needsRequest()) {
            return null;
        }
        hasPendingRequest = true;
        isStale = false;
        if (number != 0 && mustRelease) {
            return outbox.number(Command.releasePermit(name, number), this::onReleased);
        }
        Command acquire = Command.acquirePermit(name, semaphore.limit, semaphore.weight, !isTry);
        if (number != 0) {
            return new Outbox.Entry(new Call.Request(number, acquire), this::onAcquired);
        }
        Outbox.Entry entry = outbox.number(acquire, this::onAcquired);
        number = entry.request.number();
        clerk.openSession().permits.put(number, this);
        return entry;
    }

    private void onAcquired(long asked, Outcome outcome) {
        hasPendingRequest = false;
        switch (outcome.kind()) {
            case PERMIT_GRANTED -> {
                token = outcome.token();
                slot = (int) outcome.slot();
            }
            case QUEUED -> onInUse();
            case NO_PERMIT -> {
                forget();
                fail(new InUseException(name));
            }
            case LIMIT_REACHED, DENIED -> fail(RefusedException.of(name, outcome));
            // An operator took the permit away before the client learned that it was granted.
            default -> mustRelease = true;
        }
        settle();
    }

    private void onReleased(long asked, Outcome outcome) {
        hasPendingRequest = false;
        forget();
        settle();
    }

    private void forget() {
        clerk.openSession().permits.remove(number);
        number = token = 0;
        mustRelease = false;
    }
}
