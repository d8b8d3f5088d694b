package org.example.plumeria;

/** The client is closed. */
public final class ClosedException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    ClosedException(String name) {
        super(name, "the client is closed");
    }
}
