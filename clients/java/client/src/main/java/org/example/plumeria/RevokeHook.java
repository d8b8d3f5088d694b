package org.example.plumeria;

/** Writes what the next holder of a cached lock must see. */
@FunctionalInterface
public interface RevokeHook {
    /**
     * Runs before the client gives back a lock that was used. Hooks of up to 32 locks run at once, on threads of
     * the client. A hook must not acquire locks of its own client or close it.
     *
     * @param lock the lock, which stays with the client until this call has succeeded or the lock is lost
     * @throws Exception to be called again after a pause
     */
    void beforeRelease(Hold lock) throws Exception;
}
