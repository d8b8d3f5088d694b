package org.example.plumeria;

/** Thrown when a call fails. Invalid arguments and settings cause an {@link IllegalArgumentException} instead. */
public class PlumeriaException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Name of the lock, or empty. */
    private final String name;

    PlumeriaException(String name, String message) {
        this(name, ": ", message);
    }

    PlumeriaException(String name, String separator, String message) {
        super(name.isEmpty() ? message : "'" + name + "'" + separator + message);
        this.name = name;
    }

    /** {@return the name of the lock, semaphore or job, or an empty string} */
    public String name() {
        return name;
    }

    /** {@return whether the caller's timeout has expired} */
    public boolean isTimeout() {
        return false;
    }
}
