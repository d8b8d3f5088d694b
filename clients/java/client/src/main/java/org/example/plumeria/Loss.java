package org.example.plumeria;

/** Why a lock or permit is invalid. */
public enum Loss {
    /** The application released or transferred it. */
    RELEASED("it was released"),
    /** Its maximum hold time expired. */
    MAX_HOLD("its maximum hold time has expired"),
    /** The client is closed. */
    CLOSED("the client is closed"),
    /** The cluster ended the session. */
    SESSION_LOST("its session expired or was terminated"),
    /** No primary renewed the lease in time, or the application did not confirm the hold after an outage. */
    LEASE_ENDED("its lease expired before it could be renewed"),
    /** An operator forcibly released it. */
    FORCED("an operator released it by force");

    final String text;

    Loss(String text) {
        this.text = text;
    }
}
