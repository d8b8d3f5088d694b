package org.example.plumeria;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.SequencedSet;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Outcome;
import org.jspecify.annotations.Nullable;

/** A session's requests. Each keeps its number until it has an outcome, so the cluster executes it only once (L20). */
final class Outbox {
    private static final int SUBMISSION_MAX = 256;
    /** Request numbers must be less than this far above the floor. */
    private static final int WINDOW = 4096;

    /** Each kind of request gets a share of a submission, so that none starves under load. */
    private static final int FREEING_SHARE = 192;

    private static final int REPEATING_SHARE = 48;

    /** The kind of request that is due. */
    enum Due {
        NONE,
        /** A release or cancel, which is sent first. */
        FREEING,
        REPEATING,
        ASKING
    }

    /** A lock or a permit. */
    interface Requester {
        /** Returns null if no request is needed any more. */
        @Nullable
        Entry nextRequest(Outbox outbox);
    }

    interface Handler {
        void onOutcome(long number, Outcome outcome);

        /** Returns the request to send when this one is retried. */
        default Entry repeat(Entry entry, Outbox outbox) {
            return entry;
        }
    }

    static final class Entry {
        final Call.Request request;
        private final Handler handler;
        private boolean isAnswered;

        Entry(Call.Request request, Handler handler) {
            this.request = request;
            this.handler = handler;
        }
    }

    private final Map<Due, SequencedSet<Requester>> due = new EnumMap<>(Due.class);
    /** Requests whose submission was rejected, or whose connection was closed. */
    final Queue<Entry> resendQueue = new ArrayDeque<>();
    /** The numbered requests, starting at the floor. */
    private final Queue<Entry> window = new ArrayDeque<>();

    private long lastNumber;

    void move(Requester requester, Due from, Due to) {
        requesters(from).remove(requester);
        if (to != Due.NONE) {
            requesters(to).add(requester);
        }
    }

    private SequencedSet<Requester> requesters(Due kind) {
        return due.computeIfAbsent(kind, _ -> new LinkedHashSet<>());
    }

    boolean hasDue() {
        return !requesters(Due.FREEING).isEmpty()
                || !requesters(Due.REPEATING).isEmpty()
                || !requesters(Due.ASKING).isEmpty();
    }

    void onOutcome(Entry entry, Outcome outcome) {
        if (outcome.kind() == Outcome.Kind.LIMIT_REACHED && entry.request.command().onlyFrees) {
            // A full cluster has a small window, but the floor cannot pass this request, so the window will reach it.
            resendQueue.add(entry);
        } else {
            entry.isAnswered = true;
            entry.handler.onOutcome(entry.request.number(), outcome);
        }
    }

    Entry number(Command command, Handler handler) {
        Entry entry = new Entry(new Call.Request(++lastNumber, command), handler);
        window.add(entry);
        return entry;
    }

    /** The lowest number without an outcome. */
    long floor() {
        while (!window.isEmpty() && window.element().isAnswered) {
            window.remove();
        }
        return lastNumber + 1 - window.size();
    }

    /** Returns the requests for the next submission. */
    @SuppressWarnings("MixedMutabilityReturnType") // Nobody changes an empty batch.
    List<Entry> take() {
        if (resendQueue.isEmpty() && !hasDue()) {
            return List.of();
        }
        List<Entry> batch = new ArrayList<>();
        while (batch.size() < SUBMISSION_MAX && !resendQueue.isEmpty()) {
            Entry entry = resendQueue.remove();
            Entry next = entry.handler.repeat(entry, this);
            entry.isAnswered |= next != entry;
            batch.add(next);
        }
        fill(batch, requesters(Due.FREEING), FREEING_SHARE);
        fill(batch, requesters(Due.REPEATING), REPEATING_SHARE);
        fill(batch, requesters(Due.ASKING), SUBMISSION_MAX);
        fill(batch, requesters(Due.FREEING), SUBMISSION_MAX);
        return batch;
    }

    private void fill(List<Entry> batch, SequencedSet<Requester> from, int most) {
        int end = Math.min(batch.size() + most, SUBMISSION_MAX);
        while (batch.size() < end && !from.isEmpty() && lastNumber + 1 < floor() + WINDOW) {
            Entry entry = from.removeFirst().nextRequest(this);
            if (entry != null) {
                batch.add(entry);
            }
        }
    }
}
