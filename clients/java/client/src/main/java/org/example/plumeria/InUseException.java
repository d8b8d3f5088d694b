package org.example.plumeria;

/** Thrown when the timeout expires while the lock is in use, according to a member or to this client itself. */
public final class InUseException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     */
    public InUseException(String name) {
        super(name, " ", "is in use; retry later, or wait longer");
    }

    InUseException(String name, String cause) {
        super(name, cause);
    }

    @Override
    public boolean isTimeout() {
        return true;
    }
}
