package org.example.plumeria.wire;

import java.util.List;

/**
 * The members that a dial wants to reach. Any other member declines it before the TLS handshake, and it is never
 * forwarded.
 */
public record MemberSet(long bits) {
    /** Accepts any member, and allows forwarding. */
    public static final MemberSet ANY = new MemberSet(0);

    /** Returns a set that contains at least these members. */
    public static MemberSet of(List<Long> ids) {
        long bits = 0;
        for (long id : ids) {
            bits |= 1L << Long.remainderUnsigned(id, Long.SIZE);
        }
        return new MemberSet(bits);
    }

    /** The application protocols that carry the set in a TLS hello. */
    String[] protocols() {
        return bits == 0 ? new String[0] : new String[] {"plumeria-wants-%016x".formatted(bits)};
    }
}
