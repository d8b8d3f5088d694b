package org.example.plumeria;

/** Why a lock or permit is invalid. */
public enum Loss {
    /** The program has released or transferred it. */
    RELEASED("the program has released it"),
    /** Its maximum hold has passed. */
    MAX_HOLD("its maximum hold has passed"),
    /** The client is closed. */
    CLOSED("the client is closed"),
    /** The cluster has ended the session. */
    SESSION_LOST("the cluster has ended the session"),
    /** No primary has renewed the lease in time, or the program has not confirmed the hold after an outage. */
    LEASE_ENDED("the lease ended before a primary renewed it"),
    /** An operator has taken it by force. */
    FORCED("an operator has taken it by force");

    final String text;

    Loss(String text) {
        this.text = text;
    }
}
