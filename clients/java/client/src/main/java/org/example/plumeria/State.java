package org.example.plumeria;

/** The state of a client, for health checks. */
public enum State {
    /** The client has not needed a session yet. */
    IDLE,
    /** A primary answers. */
    CONNECTED,
    /** No primary answers. Guards stay valid until the lease ends. */
    DISCONNECTED,
    /** The program, or an error inside the client, has closed the client. */
    CLOSED
}
