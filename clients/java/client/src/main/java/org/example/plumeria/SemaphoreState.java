package org.example.plumeria;

import java.util.List;
import java.util.OptionalInt;
import org.example.plumeria.wire.Answers.PermitRow;

/**
 * A semaphore's state, as the cluster sees it.
 *
 * @param name the semaphore's name
 * @param holders the granted permits, oldest first
 * @param waiters the waiting requests, in queue order
 */
public record SemaphoreState(String name, List<Entry> holders, List<Entry> waiters) {
    /**
     * A permit that is held or awaited.
     *
     * @param client the client's name
     * @param host the client's hostname
     * @param pid the client's process ID
     * @param weight the number of units that the permit takes up
     * @param token the fencing token that the permit has, or will have
     * @param slot its {@linkplain Permit#slot() slot}, or empty for a waiter
     */
    public record Entry(String client, String host, long pid, long weight, long token, OptionalInt slot) {
        static Entry of(PermitRow row) {
            Party party = Party.of(row.party());
            OptionalInt slot = row.slot() == null
                    ? OptionalInt.empty()
                    : OptionalInt.of(row.slot().intValue());
            return new Entry(party.client(), party.host(), party.pid(), row.weight(), party.token(), slot);
        }
    }

    static SemaphoreState of(String name, List<PermitRow> rows) {
        List<Entry> entries = rows.stream().map(Entry::of).toList();
        return new SemaphoreState(
                name,
                entries.stream().filter(entry -> entry.slot().isPresent()).toList(),
                entries.stream().filter(entry -> entry.slot().isEmpty()).toList());
    }
}
