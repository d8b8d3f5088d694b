package org.example.plumeria.wire;

import java.net.ProtocolException;
import org.example.plumeria.wire.Answers.Party;

/** One change to a lock. */
public record Change(long op, String name, Kind kind, Party party) {
    /** The kind of change, in protocol order. */
    public enum Kind {
        GRANTED,
        DOWNGRADED,
        PUBLISHED,
        RELEASED,
        LOST,
        WAITING,
        LEFT
    }

    static Change read(Decoder in) throws ProtocolException {
        long op = in.number();
        String name = in.text();
        Kind kind = Kind.values()[in.variant(Kind.values().length)];
        Party party = switch (kind) {
            case GRANTED, WAITING -> Party.read(in, kind == Kind.GRANTED, false);
            case PUBLISHED -> Party.of(in.number(), in.number(), in.text());
            case LEFT -> Party.of(in.number(), 0, null);
            case DOWNGRADED, RELEASED, LOST -> Party.of(in.number(), in.number(), null);
        };
        return new Change(op, name, kind, party);
    }
}
