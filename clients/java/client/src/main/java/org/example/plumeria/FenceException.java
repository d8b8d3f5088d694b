package org.example.plumeria;

/** A fence cannot protect this transaction, or has a greater token than a valid lock. A retry does not help. */
public final class FenceException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    /**
     * Makes the exception, for example for a mock.
     *
     * @param name name of the lock
     * @param message the cause
     */
    public FenceException(String name, String message) {
        super(name, message);
    }

    FenceException(String name, String message, Throwable cause) {
        super(name, message);
        initCause(cause);
    }
}
