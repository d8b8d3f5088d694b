package org.example.plumeria;

/** Whether the client keeps a lock after an acquisition ends (C1). */
enum Caching {
    HOT,
    EXPLICIT,
    NEVER
}
