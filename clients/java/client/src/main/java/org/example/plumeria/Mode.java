package org.example.plumeria;

/** Whether a lock is exclusive or shared. */
public enum Mode {
    /** Allows only one holder. */
    EXCLUSIVE,
    /** Allows any number of shared holders. */
    SHARED
}
