package org.example.plumeria;

import java.io.IOException;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** The calls that a search uses to find the primary. They attach the client's session, or open a new one. */
final class Greeting {
    sealed interface Answer {}

    record Accepted(Session session) implements Answer {}

    record Rejected(Refusal refusal, Lead lead) implements Answer {}

    final Opener opener;

    private final @Nullable Session session;

    Greeting(Clerk clerk) {
        session = clerk.session;
        opener = new Opener(clerk);
    }

    /** Call it outside a step. */
    Answer make(Connection connection) throws IOException {
        try {
            return new Accepted(session == null ? opener.open(connection) : attach(connection, session));
        } catch (Refusal refusal) {
            return rejection(connection, refusal);
        }
    }

    private static Session attach(Connection connection, Session session) throws IOException {
        if (!connection.ask(Call.attach(session.id, session.nonce))) {
            throw new Refusal(Refusal.Kind.SESSION_GONE, "");
        }
        return session;
    }

    /** Asks the member who the primary is, if its rejection does not say. Call it outside a step. */
    static Rejected rejection(Connection connection, Refusal refusal) throws IOException {
        if (!Lead.isHiddenBy(refusal)) {
            return new Rejected(refusal, Lead.of(connection, refusal));
        }
        Status status = connection.ask(Call.status());
        return new Rejected(refusal, status.isServing() ? new Lead(status.primary(), null) : Lead.NONE);
    }
}
