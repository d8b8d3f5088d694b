package org.example.plumeria.wire;

import java.net.ProtocolException;
import java.util.List;
import org.jspecify.annotations.Nullable;

/** The result of a command. */
public record Outcome(
        Kind kind,
        long token,
        boolean othersWait,
        long slot,
        String text,
        @Nullable Outcome requeued) {
    /** The kind of outcome, in protocol order. */
    public enum Kind {
        GRANTED,
        QUEUED,
        RELEASED,
        DOWNGRADED,
        CANCELLED,
        ALREADY_HELD,
        NOT_HELD,
        GONE,
        SESSION_GONE,
        BELOW_FLOOR,
        LIMIT_REACHED,
        UPGRADED,
        NOT_UPGRADED,
        DENIED,
        PERMIT_GRANTED,
        NO_PERMIT
    }

    private static final List<Kind> KINDS = List.of(Kind.values());

    /** Whether the member rejected the command without executing it, because of a limit or an access rule. */
    public boolean isRefusal() {
        return kind == Kind.LIMIT_REACHED || kind == Kind.DENIED;
    }

    static Outcome read(Decoder in) throws ProtocolException {
        return read(in, KINDS.get(in.variant(KINDS.size())));
    }

    private static Outcome read(Decoder in, Kind kind) throws ProtocolException {
        return switch (kind) {
            case GRANTED -> new Outcome(kind, in.number(), in.flag(), 0, "", null);
            case RELEASED ->
                new Outcome(kind, 0, false, 0, "", in.optional(d -> read(d, d.flag() ? Kind.GRANTED : Kind.QUEUED)));
            case ALREADY_HELD -> {
                long token = in.number();
                in.flag();
                yield new Outcome(kind, token, false, 0, "", null);
            }
            case LIMIT_REACHED, DENIED -> new Outcome(kind, 0, false, 0, in.text(), null);
            case UPGRADED -> new Outcome(kind, in.number(), false, 0, "", null);
            case PERMIT_GRANTED -> new Outcome(kind, in.number(), false, in.number(), "", null);
            default -> new Outcome(kind, 0, false, 0, "", null);
        };
    }
}
