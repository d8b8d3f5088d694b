package org.example.plumeria;

import java.io.IOException;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** The calls with which a search finds the primary: they attach the client's session, or open one. */
final class Greeting {
    sealed interface Answer {}

    record Accepted(Session session) implements Answer {}

    record Rejected(Refusal refusal, Lead lead) implements Answer {}

    private final @Nullable Session session;
    private final Opener opener;

    Greeting(Clerk clerk) {
        session = clerk.session;
        opener = new Opener(clerk);
    }

    /** Call it outside a step. */
    Answer make(Connection connection) throws IOException {
        try {
            return new Accepted(session == null ? opener.open(connection) : attach(connection, session));
        } catch (Refusal refusal) {
            return new Rejected(refusal, leadOf(connection, refusal));
        }
    }

    private static Session attach(Connection connection, Session session) throws IOException {
        if (!connection.ask(Call.attach(session.id, session.nonce))) {
            throw new Refusal(Refusal.Kind.SESSION_GONE, "");
        }
        return session;
    }

    private static Lead leadOf(Connection connection, Refusal refusal) throws IOException {
        Lead named = Lead.of(connection, refusal);
        if (refusal.kind != Refusal.Kind.NOT_PRIMARY || !named.equals(Lead.NONE)) {
            return named;
        }
        // A member behind a load balancer gives no hint, but its status has the primary's id.
        Status status = connection.ask(Call.status());
        return status.isServing() ? new Lead(status.primary(), null) : Lead.NONE;
    }
}
