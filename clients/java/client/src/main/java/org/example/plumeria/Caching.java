package org.example.plumeria;

/** Whether a lock stays with the client after an acquisition ends (C1). */
enum Caching {
    HOT,
    EXPLICIT,
    NEVER
}
