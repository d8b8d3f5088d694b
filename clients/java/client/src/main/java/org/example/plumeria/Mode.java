package org.example.plumeria;

/** The way in which a lock is held. */
public enum Mode {
    /** Admits no other holder. */
    EXCLUSIVE,
    /** Admits other shared holders. */
    SHARED
}
