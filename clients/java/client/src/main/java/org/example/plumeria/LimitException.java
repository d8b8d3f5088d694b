package org.example.plumeria;

/** A quota or a limit of the cluster is reached. This says nothing about whether another client has the lock. */
public final class LimitException extends RefusedException {
    private static final long serialVersionUID = 1;

    LimitException(String name, String reason) {
        super(name, reason);
    }
}
