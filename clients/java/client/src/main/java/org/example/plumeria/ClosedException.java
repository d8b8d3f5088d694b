package org.example.plumeria;

import org.jspecify.annotations.Nullable;

/** The client is closed. If an error inside the client has closed it, that error is the cause. */
public final class ClosedException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    /**
     * Makes the exception, for example for a mock.
     *
     * @param name name of the lock
     */
    public ClosedException(String name) {
        this(name, null);
    }

    ClosedException(String name, @Nullable Throwable failure) {
        super(name, "the client is closed" + (failure == null ? "" : " after an error; make a new client: " + failure));
        if (failure != null) {
            initCause(failure);
        }
    }
}
