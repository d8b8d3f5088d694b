package org.example.plumeria;

/** Thrown when a lock or permit is invalid. Another client may now hold it. */
public final class LockLostException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    private static final String LOST = "the lock is lost: ";

    /** Why it is invalid. */
    private final Loss loss;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     * @param loss why it is invalid
     */
    public LockLostException(String name, Loss loss) {
        this(name, loss, "");
    }

    LockLostException(String name, Loss loss, String detail) {
        this(name, LOST + loss.text + detail, loss);
    }

    private LockLostException(String name, String message, Loss loss) {
        super(name, message);
        this.loss = loss;
    }

    static LockLostException withCause(String name, Loss loss, String cause) {
        return new LockLostException(name, LOST + cause, loss);
    }

    static LockLostException inOutage(String name, String cause) {
        return withCause(name, Loss.LEASE_ENDED, cause);
    }

    static LockLostException suspended(String name) {
        String message =
                "the lock is suspended until a primary renews its lease; call confirm() to wait for the renewal";
        return new LockLostException(name, message, Loss.LEASE_ENDED);
    }

    /** {@return why the lock is invalid} */
    public Loss loss() {
        return loss;
    }
}
