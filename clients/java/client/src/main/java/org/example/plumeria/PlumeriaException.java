package org.example.plumeria;

/** A failed call. A wrong argument or setting gives an {@link IllegalArgumentException} instead. */
public class PlumeriaException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Name of the lock, or empty. */
    private final String name;

    PlumeriaException(String name, String message) {
        super(name.isEmpty() ? message : "'" + name + "': " + message);
        this.name = name;
    }

    /** {@return the name of the lock, semaphore or job, or an empty text} */
    public String name() {
        return name;
    }

    /** {@return whether the caller's timeout has passed} */
    public boolean isTimeout() {
        return false;
    }
}
