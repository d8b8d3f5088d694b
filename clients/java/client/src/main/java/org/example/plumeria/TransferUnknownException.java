package org.example.plumeria;

/**
 * Thrown when a transfer gets no response, so the lock may be parked. The guard is no longer valid. The request may
 * still arrive later, so claim the ticket on the same client, which keeps its requests in order.
 */
public final class TransferUnknownException extends UnavailableException {
    private static final long serialVersionUID = 1;

    /** The transfer's ticket, which is kept out of the message. */
    private final String ticket;

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     * @param ticket the transfer's ticket
     */
    public TransferUnknownException(String name, String ticket) {
        super(
                name,
                "no primary responded, so the transfer may or may not have happened; "
                        + "claim the ticket in this error to get the lock back");
        this.ticket = ticket;
    }

    /** {@return the ticket, which is valid if the lock was parked} */
    public String ticket() {
        return ticket;
    }
}
