package org.example.plumeria.wire;

import java.io.IOException;
import java.net.ProtocolException;
import java.util.Objects;

/** A member's answer that it did not execute a call, or does not know whether it did. */
public final class Refusal extends IOException {
    private static final long serialVersionUID = 1;

    /** The kind of refusal, in protocol order. */
    public enum Kind {
        NOT_PRIMARY,
        VIEW_CHANGING,
        BUSY,
        UNKNOWN,
        SESSION_GONE,
        INVALID,
        DENIED
    }

    public final Kind kind;

    /** The primary's address, or the reason for the refusal. May be empty. */
    public final String text;

    public Refusal(Kind kind, String text) {
        super(
                switch (kind) {
                    case NOT_PRIMARY -> "not the primary" + (text.isEmpty() ? "" : " (ask " + text + ")");
                    case VIEW_CHANGING -> "a view change is under way";
                    case BUSY -> "busy: " + text;
                    case UNKNOWN -> "the primary changed before it could confirm the request";
                    case SESSION_GONE -> "the session has ended";
                    case INVALID, DENIED -> text;
                });
        this.kind = kind;
        this.text = text;
    }

    /** Whether any primary would give the same refusal. */
    public boolean isFinal() {
        return kind == Kind.INVALID || kind == Kind.DENIED;
    }

    /** Whether the cause is a quota, or a limit on connections, sessions or watches. See spec/errors.txt. */
    public boolean isLimit() {
        return kind == Kind.INVALID
                ? text.startsWith("the quota ")
                        || text.startsWith("the primary has reached its limit ")
                        || text.startsWith("this connection has reached its limit ")
                : kind == Kind.BUSY
                        && (text.startsWith("at most ")
                                || text.startsWith("the primary is limited to ")
                                || text.startsWith("clients watch "));
    }

    static Refusal read(Decoder in) throws ProtocolException {
        Kind kind = Kind.values()[in.variant(Kind.values().length)];
        return new Refusal(
                kind,
                switch (kind) {
                    case NOT_PRIMARY -> Objects.requireNonNullElse(in.optional(Decoder::text), "");
                    case BUSY, INVALID, DENIED -> in.text();
                    default -> "";
                });
    }
}
