package org.example.plumeria;

import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** The member that a rejection has named as the primary. An unknown id is 0, and an unknown address is null. */
record Lead(long member, @Nullable Endpoint endpoint) {
    static final Lead NONE = new Lead(0, null);

    /** A member behind a load balancer gives no hint, but its status has the primary's id. */
    static boolean isHiddenBy(Refusal refusal) {
        return refusal.kind == Refusal.Kind.NOT_PRIMARY && Endpoint.parseOrNull(refusal.text) == null;
    }

    static Lead of(Connection source, Refusal refusal) {
        return switch (refusal.kind) {
            case BUSY -> new Lead(source.member(), null);
            case NOT_PRIMARY -> new Lead(0, Endpoint.parseOrNull(refusal.text));
            default -> NONE;
        };
    }
}
