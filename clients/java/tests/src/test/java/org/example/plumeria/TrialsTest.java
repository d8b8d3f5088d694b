package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;

class TrialsTest {
    private final Trials trials = new Trials(2);

    @Test
    void seventeenLostTrialsStopMostCachingUntilTrialsAreWonAgain() {
        lose(16);
        assertEquals(6400, countTrials("new"));
        lose(1);
        assertEquals(1500, countTrials("new"), 100);
        lose(100);
        assertEquals(100, countTrials("new"), 10);
        for (int name = 0; name < 17; name++) {
            trials.onWon("stays/" + name);
        }
        assertEquals(6400, countTrials("new"));
    }

    @Test
    void aWinnerGetsATrialUntilItLosesOneOrIsForgotten() {
        trials.onWon("forgotten");
        trials.onWon("loses");
        trials.onWon("stays");
        lose(100);
        trials.onLost("loses");
        assertEquals(6400, countTrials("stays"));
        assertTrue(countTrials("forgotten") < 200 && countTrials("loses") < 200);
    }

    private void lose(int count) {
        for (int trial = 0; trial < count; trial++) {
            trials.onLost("moves");
        }
    }

    /** Counts how many of 6,400 grants would get a trial. */
    private int countTrials(String name) {
        return (int) LongStream.rangeClosed(1, 6400)
                .filter(token -> trials.getsTrial(name, token))
                .count();
    }
}
