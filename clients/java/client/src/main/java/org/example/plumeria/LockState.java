package org.example.plumeria;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import org.example.plumeria.wire.Answers.Row;
import org.example.plumeria.wire.Change;

/**
 * A lock's state, as the cluster sees it.
 *
 * @param name the lock name
 * @param holders the sessions that are using or caching the lock
 * @param waiters the waiting sessions, in queue order
 */
public record LockState(String name, List<Party> holders, List<Party> waiters) {
    /** {@return the first value published by a holder} */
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
