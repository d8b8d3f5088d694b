package org.example.plumeria;

import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** The primary according to a rejection. The id is 0 if unknown, and the address is null if unknown. */
record Lead(long member, @Nullable Endpoint endpoint) {
    static final Lead NONE = new Lead(0, null);

    /** A member behind a load balancer gives no hint, but its status includes the primary's id. */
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
