package org.example.plumeria;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.example.plumeria.Outbox.Due;
import org.example.plumeria.wire.Command;
import org.example.plumeria.wire.Outcome;
import org.junit.jupiter.api.Test;

/** Tests the order in which requests are sent. */
class OutboxTest {
    private final Outbox outbox = new Outbox();

    private void add(int count, Due due, Command command) {
        for (int i = 0; i < count; i++) {
            outbox.move(box -> box.number(command, (number, outcome) -> {}), Due.NONE, due);
        }
    }

    @Test
    void releasesOvertake20000AcquiresAndLeaveThemAShare() {
        add(20_000, Due.ASKING, Command.acquire("a", true));
        add(20_000, Due.REPEATING, Command.acquire("b", true));
        add(1000, Due.FREEING, Command.release("c", 1));
        List<Outbox.Entry> batch = outbox.take();
        assertTrue(batch.get(0).request.command().onlyFrees);
        assertFalse(batch.get(255).request.command().onlyFrees);
    }

    @Test
    void aCancelBeyondTheWindowOfAFullClusterHoldsTheFloorAndIsSentAgain() {
        add(1, Due.FREEING, Command.cancel("a", 0));
        add(1, Due.ASKING, Command.acquire("b", true));
        List<Outbox.Entry> batch = outbox.take();
        batch.forEach(entry -> outbox.onOutcome(entry, new Outcome(Outcome.Kind.LIMIT_REACHED, 0, false, 0, "", null)));
        assertEquals(1, outbox.floor());
        assertEquals(batch.subList(0, 1), outbox.take());
    }
}
