package org.example.plumeria;

/**
 * Lets a nearly full stack overflow before a change of the client's state, instead of in the middle of one. After an
 * error in the middle, the client cannot trust its state, so it closes, releases nothing and lets the lease expire.
 * Even a cached lock needs the check, because the stack could overflow during its release.
 */
final class Headroom {
    /** About 20 to 50 KiB. That is enough for a call, and for the release that later follows at the same depth. */
    static final int CALL_FRAMES = 256;
    /** Enough to wake a thread. */
    static final int WAKE_FRAMES = 24;

    private Headroom() {}

    /** Throws a {@link StackOverflowError} unless the stack has room for this number of frames. */
    static void require(int frames) {
        if (!Threads.isVital()) {
            descend(frames, 1, 2, 3, 4, 5, 6, 7);
        }
    }

    /** The values are needed after the call, so compiled frames also have to store them. */
    private static long descend(int frames, long a, long b, long c, long d, long e, long f, long g) {
        if (frames == 0) {
            return 0;
        }
        long below = descend(frames - 1, a + b, b + c, c + d, d + e, e + f, f + g, g + a);
        return ((below ^ a) + (below ^ b)) ^ ((below ^ c) + (below ^ d)) ^ ((below ^ e) + (below ^ f) + (below ^ g));
    }
}
