package org.example.plumeria;

/**
 * A transfer got no answer, so the lock may be parked. The guard has ended. The request can still arrive later, so claim
 * the ticket with the same client, which keeps the order.
 */
public final class TransferUnknownException extends UnavailableException {
    private static final long serialVersionUID = 1;

    /** Ticket of the transfer. The message does not contain it. */
    private final String ticket;

    /**
     * Makes the exception, for example for a mock.
     *
     * @param name name of the lock
     * @param ticket ticket of the transfer
     */
    public TransferUnknownException(String name, String ticket) {
        super(name, "the outcome of the transfer is unknown, because no primary has answered");
        this.ticket = ticket;
    }

    /** {@return the ticket, which works if the lock is parked} */
    public String ticket() {
        return ticket;
    }
}
