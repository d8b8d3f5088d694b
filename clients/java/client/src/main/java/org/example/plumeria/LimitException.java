package org.example.plumeria;

/** Thrown when a quota or cluster limit is reached. This says nothing about whether another client holds the lock. */
public final class LimitException extends RefusedException {
    private static final long serialVersionUID = 1;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     * @param reason the limit
     */
    public LimitException(String name, String reason) {
        super(name, reason);
    }
}
