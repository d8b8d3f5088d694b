package org.example.plumeria;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Outcome;
import org.jspecify.annotations.Nullable;

/** The requests of a session. Each keeps its number until it has an outcome, so the cluster executes it once (L20). */
final class Outbox {
    private static final int SUBMISSION_MAX = 256;
    /** Numbers must be below the floor plus this. */
    private static final int WINDOW = 4096;

    /** A lock or a permit. */
    interface Requester {
        /** Returns null if no request is needed any more. */
        @Nullable
        Entry nextRequest(Outbox outbox);
    }

    interface Handler {
        void onOutcome(long number, Outcome outcome);
    }

    static final class Entry {
        final Call.Request request;
        private final Handler handler;
        private boolean isAnswered;

        Entry(Call.Request request, Handler handler) {
            this.request = request;
            this.handler = handler;
        }

        void onOutcome(Outcome outcome) {
            isAnswered = true;
            handler.onOutcome(request.number(), outcome);
        }
    }

    final Set<Requester> due = new LinkedHashSet<>();
    /** Requests whose submission was refused, or whose connection has ended. */
    final Queue<Entry> again = new ArrayDeque<>();
    /** Numbered requests from the floor on. */
    private final Queue<Entry> window = new ArrayDeque<>();

    private long last;

    Entry number(Command command, Handler handler) {
        Entry entry = new Entry(new Call.Request(++last, command), handler);
        window.add(entry);
        return entry;
    }

    /** The lowest number without an outcome. */
    long floor() {
        while (!window.isEmpty() && window.element().isAnswered) {
            window.remove();
        }
        return last + 1 - window.size();
    }

    /** Returns the requests of the next submission. */
    List<Entry> take() {
        List<Entry> batch = new ArrayList<>();
        while (batch.size() < SUBMISSION_MAX && !again.isEmpty()) {
            batch.add(again.remove());
        }
        while (batch.size() < SUBMISSION_MAX && !due.isEmpty() && last + 1 < floor() + WINDOW) {
            Requester first = due.iterator().next();
            due.remove(first);
            Entry entry = first.nextRequest(this);
            if (entry != null) {
                batch.add(entry);
            }
        }
        return batch;
    }
}
