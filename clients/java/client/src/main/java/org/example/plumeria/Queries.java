package org.example.plumeria;

import java.util.Iterator;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.function.Function;
import java.util.function.Supplier;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Refusal;

/** Calls other than submissions and keep-alives. Each is retried until a primary answers or the caller cancels it. */
final class Queries {
    /** Maximum number of change fetches that a member accepts on one connection. */
    private static final int FETCHES_MAX = 16_384;

    /** A member accepts 256 unanswered calls. Watch fetches wait on the member, so they have a separate limit. */
    private static final int SENT_MAX = 64;

    private final Clerk clerk;
    private final Set<Query<?>> unsent = new LinkedHashSet<>();
    private final Set<Query<?>> sent = new LinkedHashSet<>();
    private int fetches;

    Queries(Clerk clerk) {
        this.clerk = clerk;
    }

    /** Cancelling the promise frees the call's slot on the member (C7). */
    <T> Promise<T> start(String name, Call<T> call, boolean isFetch) {
        return start(name, () -> call, isFetch);
    }

    /** Builds the call anew each time it is sent, at which point the client has a session. */
    <T> Promise<T> start(String name, Supplier<Call<T>> call, boolean isFetch) {
        Query<T> query = new Query<>(name, call, isFetch);
        unsent.add(query);
        query.answer.onDone(query::end);
        clerk.writer.wake();
        return query.answer;
    }

    /** Number of unanswered calls. */
    int size() {
        return unsent.size() + sent.size();
    }

    /** Whether another fetch would have to wait its turn. */
    boolean isFull() {
        return clerk.link != null && size() >= FETCHES_MAX;
    }

    void send(Link link) {
        for (Iterator<Query<?>> queries = unsent.iterator(); queries.hasNext() && sent.size() - fetches < SENT_MAX; ) {
            Query<?> query = queries.next();
            if (!query.isFetch || fetches < FETCHES_MAX) {
                queries.remove();
                query.send(link);
            }
        }
    }

    void onLinkEnded() {
        unsent.addAll(sent);
        sent.clear();
        fetches = 0;
    }

    void failAll(Function<String, RuntimeException> failure) {
        onLinkEnded();
        List.copyOf(unsent).forEach(query -> query.answer.fail(failure.apply(query.name)));
    }

    private final class Query<T> {
        final String name;
        final Supplier<Call<T>> call;
        final boolean isFetch;
        final Promise<T> answer = new Promise<>();
        long id;

        Query(String name, Supplier<Call<T>> call, boolean isFetch) {
            this.name = name;
            this.call = call;
            this.isFetch = isFetch;
        }

        void send(Link link) {
            sent.add(this);
            fetches += isFetch ? 1 : 0;
            id = link.send(call.get(), !isFetch, answer::complete, refusal -> onRefusal(link, refusal));
        }

        private void onRefusal(Link link, Refusal refusal) {
            // A fetch that hits a limit is retried, because the watch's earlier connection may still occupy the slot.
            if (refusal.isFinal() || (refusal.isLimit() && !isFetch)) {
                answer.fail(RefusedException.of(name, refusal));
            } else {
                end();
                unsent.add(this);
                link.onRefusal(refusal);
            }
        }

        void end() {
            unsent.remove(this);
            if (sent.remove(this) && clerk.link != null) {
                fetches -= isFetch ? 1 : 0;
                clerk.link.cancel(id);
                clerk.writer.wake();
            }
        }
    }
}
