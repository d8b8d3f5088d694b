package org.example.plumeria;

import java.util.LinkedHashSet;
import java.util.SequencedSet;

/** Learns whether caching hot locks pays (C1). spec/hot-locks.txt has the rule. */
final class Trials {
    /** A trial makes up one part in this many of the score. So 17 lost trials halve it. */
    private static final int MEMORY = 24;
    /** While caching does not pay, this share of the grants still gets a trial, so that the score can recover. */
    private static final double SHARE_MIN = 1.0 / 64;

    private final int winnersMax;
    /** The locks that have won their last trial, the earliest first. */
    private final SequencedSet<String> winners = new LinkedHashSet<>();
    /** Share of the other locks' recent trials that were won. */
    private double score = 1;

    Trials(int winnersMax) {
        this.winnersMax = winnersMax;
    }

    /** Whether this grant gets a trial. */
    boolean favours(String name, long token) {
        // The token serves as a random number from 0 to 1. Tokens can have a regular step, so they are hashed.
        double random = ((token * 0x9E3779B97F4A7C15L) >>> 32) / 0x1p32;
        return winners.contains(name) || score > 0.5 || random < Math.max(score * score, SHARE_MIN);
    }

    void onWon(String name) {
        if (winners.add(name)) {
            score += (1 - score) / MEMORY;
        }
        if (winners.size() > winnersMax) {
            winners.removeFirst();
        }
    }

    void onLost(String name) {
        if (!winners.remove(name)) {
            score -= score / MEMORY;
        }
    }
}
