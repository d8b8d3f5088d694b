package org.example.plumeria;

/** Whether a lock stays with the client after a use (C1). */
enum Caching {
    HOT,
    EXPLICIT,
    NEVER
}
