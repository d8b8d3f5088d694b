package org.example.plumeria;

import java.math.BigInteger;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;

/** One registration with the cluster, which survives reconnects. */
final class Session {
    final long id;
    final BigInteger nonce;
    final UUID cluster;
    final Outbox outbox = new Outbox();
    /** Permits, keyed by the request number of their acquire. */
    final Map<Long, PermitWaiter> permits = new HashMap<>();
    /** Transfers that have not been sent yet. */
    final Map<LocalLock, Transfer> transfers = new HashMap<>();

    volatile Lease lease;
    /** Sequence numbers of the last keep-alive, and of the last value or mark. */
    long keepAliveNumber;

    long writeCount;
    /** Whether the session has ever had a fresh lease. Until then, it submits nothing. */
    boolean hasBegun;
    /** Whether a test is ending the session, in which case no renewal resumes it. */
    boolean isAbandoned;
    /** Whether a {@link HolderLookup} was denied. More lookups would fill the member's log with denials. */
    boolean isListingDenied;

    Session(long id, BigInteger nonce, UUID cluster, Lease lease) {
        this.id = id;
        this.nonce = nonce;
        this.cluster = cluster;
        this.lease = lease;
    }
}
