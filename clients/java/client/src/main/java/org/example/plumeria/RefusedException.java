package org.example.plumeria;

import org.example.plumeria.wire.Outcome;
import org.example.plumeria.wire.Refusal;

/**
 * Thrown when the cluster rejects a request because of an access rule, a certificate or a
 * {@linkplain LimitException limit}.
 */
public sealed class RefusedException extends PlumeriaException permits LimitException {
    private static final long serialVersionUID = 1;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     * @param reason the cause
     */
    public RefusedException(String name, String reason) {
        super(name, reason);
    }

    static RefusedException of(String name, Outcome outcome) {
        return outcome.kind() == Outcome.Kind.LIMIT_REACHED
                ? new LimitException(name, outcome.text())
                : new RefusedException(name, outcome.text());
    }

    static RefusedException of(String name, Refusal refusal) {
        return refusal.isLimit() ? new LimitException(name, refusal.text) : new RefusedException(name, refusal.text);
    }
}
