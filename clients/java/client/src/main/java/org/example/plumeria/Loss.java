package org.example.plumeria;

/** Why a lock or permit is invalid. */
public enum Loss {
    /** The application released or transferred it. */
    RELEASED("the program has released it"),
    /** Its maximum hold time expired. */
    MAX_HOLD("its maximum hold has passed"),
    /** The client is closed. */
    CLOSED("the client is closed"),
    /** The cluster ended the session. */
    SESSION_LOST("the cluster has ended the session"),
    /** No primary renewed the lease in time, or the application did not confirm the hold after an outage. */
    LEASE_ENDED("the lease ended before a primary renewed it"),
    /** An operator forcibly released it. */
    FORCED("an operator has taken it by force");

    final String text;

    Loss(String text) {
        this.text = text;
    }
}
