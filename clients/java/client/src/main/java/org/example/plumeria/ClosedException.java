package org.example.plumeria;

import org.jspecify.annotations.Nullable;

/** Thrown when the client is closed. If an internal error closed it, that error is the cause. */
public final class ClosedException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     */
    public ClosedException(String name) {
        this(name, null);
    }

    ClosedException(String name, @Nullable Throwable failure) {
        super(
                name,
                "the client is closed" + (failure == null ? "" : " after an error; create a new client: " + failure));
        if (failure != null) {
            initCause(failure);
        }
    }
}
