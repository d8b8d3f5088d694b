package org.example.plumeria;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import org.example.plumeria.wire.Answers.Row;
import org.example.plumeria.wire.Change;

/**
 * A lock as the cluster has it.
 *
 * @param name name of the lock
 * @param holders sessions that use or cache it
 * @param waiters sessions in its queue, in their order
 */
public record LockState(String name, List<Party> holders, List<Party> waiters) {
    /** {@return the first value that a holder has published} */
    public Optional<String> value() {
        return holders.stream().flatMap(holder -> holder.value().stream()).findFirst();
    }

    static LockState free(String name) {
        return new LockState(name, List.of(), List.of());
    }

    static LockState of(Row row) {
        return new LockState(
                row.name(),
                row.holders().stream().map(Party::of).toList(),
                row.waiters().stream().map(Party::of).toList());
    }

    boolean isFree() {
        return holders.isEmpty() && waiters.isEmpty();
    }

    LockState after(Change change) {
        Party party = Party.of(change.party());
        List<Party> holding = new ArrayList<>(holders);
        List<Party> waiting = new ArrayList<>(waiters);
        switch (change.kind()) {
            case GRANTED -> {
                waiting.removeIf(other -> other.session() == party.session());
                holding.removeIf(other -> other.session() == party.session());
                holding.add(party);
            }
            case DOWNGRADED ->
                holding.replaceAll(other -> isSame(other, party) ? other.with(Mode.SHARED, other.value()) : other);
            case PUBLISHED ->
                holding.replaceAll(other -> isSame(other, party) ? other.with(other.mode(), party.value()) : other);
            case RELEASED, LOST -> holding.removeIf(other -> isSame(other, party));
            case WAITING -> waiting.add(party);
            case LEFT -> waiting.removeIf(other -> other.session() == party.session());
        }
        return new LockState(name, List.copyOf(holding), List.copyOf(waiting));
    }

    private static boolean isSame(Party one, Party other) {
        return one.session() == other.session() && one.token() == other.token();
    }
}
