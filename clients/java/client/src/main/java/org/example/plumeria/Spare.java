package org.example.plumeria;

import java.util.HashSet;
import java.util.OptionalLong;
import java.util.Set;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;

/** A connection that carries no session. All times are monotonic. */
final class Spare {
    final Connection connection;
    /** The addresses that have led to its member. */
    final Set<Endpoint> endpoints = new HashSet<>();
    /** When the unanswered call was sent, or {@code Long.MAX_VALUE}. */
    long callSentAt = Long.MAX_VALUE;

    /** When the current search opened the connection, or empty if it predates the search. */
    OptionalLong openedAt = OptionalLong.empty();
    /** Number of rejections on this connection during the current search. */
    int rejections;

    long nextGreeting;

    Spare(Connection connection) {
        this.connection = connection;
        endpoints.add(connection.endpoint);
    }

    long member() {
        return connection.member();
    }

    boolean isIdle() {
        return callSentAt == Long.MAX_VALUE;
    }

    boolean hasRejected() {
        return rejections > 0;
    }

    void onSearchBegun() {
        openedAt = OptionalLong.empty();
        rejections = 0;
        nextGreeting = 0;
    }
}
