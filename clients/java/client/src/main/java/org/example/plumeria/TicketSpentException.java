package org.example.plumeria;

/** Thrown when a ticket was already used, has expired, or was invalidated by an operator. Retrying will not help. */
public final class TicketSpentException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     */
    public TicketSpentException(String name) {
        super(name, "the ticket was already used, has expired, or was cancelled by an operator");
    }
}
