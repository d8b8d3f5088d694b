package org.example.plumeria;

/**
 * Flushes the data that the next holder of a cached lock needs to see. A grant covers only one mode, so the hook also
 * runs when a cached lock switches between shared and exclusive use.
 */
@FunctionalInterface
public interface RevokeHook {
    /**
     * Runs before the client gives back a lock that was used. Hooks for up to 32 locks run concurrently, on the
     * client's threads. A hook must not acquire locks through its own client, or close that client.
     *
     * @param lock the lock, which the client keeps until this call succeeds or the lock is lost
     * @throws Exception if the hook fails, in which case it is called again after a pause
     */
    void beforeRelease(Hold lock) throws Exception;
}
