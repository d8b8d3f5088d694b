package org.example.plumeria;

/** A lock or permit is invalid. Another client may have it. */
public final class LockLostException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    /** Why it is invalid. */
    private final Loss loss;

    LockLostException(String name, Loss loss, String detail) {
        super(name, "the lock is lost: " + loss.text + detail);
        this.loss = loss;
    }

    /** {@return why the lock is invalid} */
    public Loss loss() {
        return loss;
    }
}
