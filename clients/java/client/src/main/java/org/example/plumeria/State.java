package org.example.plumeria;

/** A client's state, for use in health checks. */
public enum State {
    /** The client has not needed a session yet. */
    IDLE,
    /** A primary is responding. */
    CONNECTED,
    /** No primary is responding. Guards remain valid until the lease expires. */
    DISCONNECTED,
    /** The client was closed, either by the application or by an internal error. */
    CLOSED
}
