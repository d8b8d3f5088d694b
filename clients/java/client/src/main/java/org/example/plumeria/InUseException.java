package org.example.plumeria;

import java.util.Optional;
import org.jspecify.annotations.Nullable;

/** Thrown when the timeout expires while the lock is in use, according to a member or to this client itself. */
public final class InUseException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    private transient @Nullable Party holder;
    /** Appended to the message if the holder is known. */
    private @Nullable String holderClause;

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

    /**
     * Returns another client that held the lock or a permit just after the timeout.
     *
     * @return the holder, or empty after a try-acquire or if the client could not look it up
     */
    public Optional<Party> holder() {
        return Optional.ofNullable(holder);
    }

    /** Must only be called before the exception reaches the application. */
    void setHolder(Party holder, String clause) {
        this.holder = holder;
        holderClause = clause;
    }

    @Override
    public @Nullable String getMessage() {
        return holderClause == null ? super.getMessage() : super.getMessage() + "; " + holderClause;
    }

    @Override
    public boolean isTimeout() {
        return true;
    }
}
