package org.example.plumeria;

/**
 * Thrown when a fence or lock cannot protect the transaction, or a fence has seen a higher token than a valid lock's.
 * Retrying will not help.
 */
public final class FenceException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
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
