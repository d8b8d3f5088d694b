package org.example.plumeria;

import java.util.List;

/** A semaphore permit. Any thread may close it. */
public final class Permit extends Hold implements AutoCloseable {

    private final int slot;

    Permit(PermitWaiter request, long token, int slot) {
        super(new HoldState(request.clerk, request.name, token, List.of(), List.of(), request));
        this.slot = slot;
    }

    /** {@return the lowest number, starting from 0, that no other permit had when this one was granted} */
    public int slot() {
        return slot;
    }

    /**
     * Releases the permit, like {@link Guard#close}.
     *
     * @throws LockLostException if the permit was already lost
     */
    @Override
    public void close() {
        releaseOrThrow();
    }
}
