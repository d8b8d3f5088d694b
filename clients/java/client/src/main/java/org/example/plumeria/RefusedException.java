package org.example.plumeria;

/** The cluster has refused a request because of an access rule, a certificate or a limit. */
public final class RefusedException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    RefusedException(String name, String reason) {
        super(name, reason);
    }
}
