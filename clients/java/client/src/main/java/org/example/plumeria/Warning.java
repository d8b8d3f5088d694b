package org.example.plumeria;

/** A usage mistake that the client reports, unless the request {@linkplain LockRequest#allow allows} it. */
public enum Warning {
    /** Fenced work did not use any table in its transaction. */
    NO_TABLE,
    /** An exclusive lock was released before the enclosing transaction committed. */
    RELEASE_BEFORE_COMMIT;

    /** Returns a set with one bit for each ordinal. */
    @SuppressWarnings("EnumOrdinal") // No set leaves the process.
    static int bits(Warning... warnings) {
        int bits = 0;
        for (Warning warning : warnings) {
            bits |= 1 << warning.ordinal();
        }
        return bits;
    }
}
