package org.example.plumeria;

/**
 * Shows the transactions of a framework to the client, which then reports a release before their commit. The client
 * uses the first implementation that {@link java.util.ServiceLoader} finds. The starter for Spring Boot has one.
 */
public interface TransactionProbe {
    /** {@return whether the calling thread has a transaction that can write} */
    boolean isOpen();

    /**
     * Runs an action if the open transaction of the calling thread is about to commit.
     *
     * @param action its exception must roll the transaction back
     */
    void beforeCommit(Runnable action);

    /** {@return whether a test has declared that it rolls back the open transaction of the calling thread} */
    default boolean isOfTest() {
        return false;
    }
}
