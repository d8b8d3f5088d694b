package org.example.plumeria;

/**
 * A usage mistake that the client detects, unless the request {@linkplain LockRequest#allow allows} it. All of them
 * cause an exception, except for {@link #NO_TABLE}.
 */
public enum Warning {
    /** Fenced work used no table in its transaction. Only a {@linkplain Builder#strict strict} client throws. */
    NO_TABLE,
    /** An exclusive lock is released before the enclosing transaction commits. */
    RELEASE_BEFORE_COMMIT,
    /** The work passed to {@link Request#call} returned an incomplete future or a reactive stream. */
    UNFINISHED_WORK,
    /** A job for a single period was used again after that period. */
    PAST_PERIOD;

    /** Whether a result of {@link #bits} contains this mistake. */
    boolean isIn(int set) {
        return (set & bits(this)) != 0;
    }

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
