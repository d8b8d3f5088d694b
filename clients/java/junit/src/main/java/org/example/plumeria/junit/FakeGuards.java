package org.example.plumeria.junit;

import java.lang.invoke.MethodHandles;
import org.example.plumeria.Guard;
import org.example.plumeria.TestHooks;

/**
 * Fake guards for unit tests that run without a server. Fences accept them, but they exclude nobody and cannot be
 * transferred.
 */
public final class FakeGuards {
    static final TestHooks HOOKS = new TestHooks(MethodHandles.lookup());

    private FakeGuards() {}

    /**
     * Creates a guard for an exclusive lock. It has token 1, but also passes a fence that has seen a higher token.
     *
     * @param name the lock name
     * @return a guard that is valid until it is closed or {@linkplain #lose lost}
     */
    public static Guard guard(String name) {
        return HOOKS.guard(name);
    }

    /**
     * Like {@link #guard(String)}, but with a token that fences check.
     *
     * @param name the lock name
     * @param token its fencing token, at least 1
     * @return a guard that is valid until it is closed or {@linkplain #lose lost}
     */
    public static Guard guard(String name, long token) {
        return HOOKS.guard(name, token);
    }

    /**
     * Makes a guard lose its lock, as if its session had ended.
     *
     * @param guard a guard returned by {@link #guard}
     */
    public static void lose(Guard guard) {
        HOOKS.lose(guard);
    }
}
