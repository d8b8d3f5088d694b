package org.example.plumeria;

/**
 * Makes a nearly full stack overflow before the client's state is changed, rather than partway through a change. After
 * an error partway through, the client cannot trust its state, so it closes without releasing anything and lets the
 * lease expire. Even a cached lock needs this check, because the stack could overflow during its release.
 */
final class Headroom {
    /** About 20 to 50 KiB, which is enough for a call and for the later release at the same stack depth. */
    static final int CALL_FRAMES = 256;
    /** Enough to wake a thread. */
    static final int WAKE_FRAMES = 24;

    private Headroom() {}

    /** Throws a {@link StackOverflowError} unless the stack has room for this many frames. */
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
