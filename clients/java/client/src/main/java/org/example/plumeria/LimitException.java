package org.example.plumeria;

/** A quota or a limit of the cluster is reached. This says nothing about whether another client has the lock. */
public final class LimitException extends RefusedException {
    private static final long serialVersionUID = 1;

    /**
     * Makes the exception, for example for a mock.
     *
     * @param name name of the lock
     * @param reason the limit
     */
    public LimitException(String name, String reason) {
        super(name, reason);
    }
}
