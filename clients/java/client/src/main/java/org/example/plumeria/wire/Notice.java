package org.example.plumeria.wire;

import java.net.ProtocolException;

/**
 * A message from the primary. For a revoke, {@code flag} means that a shared grant may stay, and for a grant it means
 * that other sessions are waiting.
 */
public record Notice(Kind kind, String name, long acquire, long token, boolean flag, long slot) {
    /** The kind of notice, in protocol order. */
    public enum Kind {
        REVOKE,
        GRANTED,
        FORCED,
        RECOVER,
        PERMIT_GRANTED,
        PERMIT_FORCED
    }

    static Notice read(Decoder in) throws ProtocolException {
        Kind kind = Kind.values()[in.variant(Kind.values().length)];
        return switch (kind) {
            case REVOKE -> new Notice(kind, in.text(), 0, in.number(), in.flag() && !in.flag(), 0);
            case GRANTED -> new Notice(kind, in.text(), in.number(), in.number(), in.flag(), 0);
            case FORCED -> new Notice(kind, in.text(), 0, in.number(), false, 0);
            case PERMIT_GRANTED -> new Notice(kind, "", in.number(), in.number(), false, in.number());
            case PERMIT_FORCED -> new Notice(kind, in.text(), in.number(), 0, false, 0);
            case RECOVER -> {
                in.number();
                in.number();
                for (int text = 0; text < 3; text++) {
                    in.text();
                }
                in.number();
                yield new Notice(kind, "", 0, 0, false, 0);
            }
        };
    }
}
