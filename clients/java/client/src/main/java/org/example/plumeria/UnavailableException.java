package org.example.plumeria;

import org.example.plumeria.wire.Balancer;

/** Thrown when a request gets no response, so the client does not know whether the lock is in use. */
public sealed class UnavailableException extends PlumeriaException permits TransferUnknownException {
    private static final long serialVersionUID = 1;

    /** Whether the caller's timeout has expired. */
    private final boolean isTimeout;
    /** Whether a fenced transaction found its hold suspended before starting its work, and so can be retried. */
    transient boolean isBeforeWork;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     * @param answers the members' responses, or an empty string
     * @param isTimeout whether the caller's timeout has expired
     */
    public UnavailableException(String name, String answers, boolean isTimeout) {
        this(name, answers, isTimeout, "");
    }

    UnavailableException(String name, String answers, boolean isTimeout, String remedy) {
        super(
                name,
                (isTimeout ? "no primary was available within the timeout" : "no primary is available")
                        + (answers.isEmpty() ? "" : ": " + Balancer.withOwnPortRemedy(answers))
                        + remedy);
        this.isTimeout = isTimeout;
    }

    UnavailableException(String name, String message) {
        super(name, message);
        isTimeout = false;
    }

    @Override
    public boolean isTimeout() {
        return isTimeout;
    }
}
