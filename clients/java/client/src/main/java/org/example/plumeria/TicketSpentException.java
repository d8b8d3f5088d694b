package org.example.plumeria;

/** The ticket of a claim was already used, has expired, or was ended by an operator. A retry does not help. */
public final class TicketSpentException extends PlumeriaException {
    private static final long serialVersionUID = 1;

    /**
     * Makes the exception, for example for a mock.
     *
     * @param name name of the lock
     */
    public TicketSpentException(String name) {
        super(name, "the ticket was already used, has expired, or was ended by an operator");
    }
}
