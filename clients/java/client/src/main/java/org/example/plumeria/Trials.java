package org.example.plumeria;

import java.util.LinkedHashSet;
import java.util.SequencedSet;

/** Learns whether caching hot locks pays off (C1). See spec/hot-locks.txt for the rule. */
final class Trials {
    /** Each trial's weight in the score is the reciprocal of this number, so 17 lost trials halve the score. */
    private static final int SCORE_WINDOW_TRIALS = 24;
    /** Even when caching does not pay off, this share of grants still gets a trial, so that the score can recover. */
    private static final double TRIAL_RATE_MIN = 1.0 / 64;

    private final int winnersMax;
    /** The locks that won their last trial, oldest first. */
    private final SequencedSet<String> winners = new LinkedHashSet<>();
    /** Share of the other locks' recent trials that were won. */
    private double score = 1;

    Trials(int winnersMax) {
        this.winnersMax = winnersMax;
    }

    /** Whether this grant gets a trial. */
    boolean getsTrial(String name, long token) {
        // The token provides a random number from 0 to 1. It is hashed because tokens may be evenly spaced.
        double random = ((token * 0x9E3779B97F4A7C15L) >>> 32) / 0x1p32;
        return winners.contains(name) || score > 0.5 || random < Math.max(score * score, TRIAL_RATE_MIN);
    }

    void onWon(String name) {
        if (winners.add(name)) {
            score += (1 - score) / SCORE_WINDOW_TRIALS;
        }
        if (winners.size() > winnersMax) {
            winners.removeFirst();
        }
    }

    void onLost(String name) {
        if (!winners.remove(name)) {
            score -= score / SCORE_WINDOW_TRIALS;
        }
    }
}
