package org.example.plumeria;

import java.util.Optional;
import org.example.plumeria.wire.Answers;

/**
 * A session that holds a lock, is waiting for it, or has run a job.
 *
 * @param session the session ID
 * @param client the client's name
 * @param host the client's hostname
 * @param pid the client's process ID
 * @param mode the mode that it holds or is waiting for
 * @param token its fencing token, or 0 for a waiter
 * @param value the value that it has published
 */
public record Party(long session, String client, String host, long pid, Mode mode, long token, Optional<String> value) {
    static Party of(Answers.Party party) {
        Mode mode = party.isExclusive() ? Mode.EXCLUSIVE : Mode.SHARED;
        return new Party(
                party.session(),
                party.client(),
                party.host(),
                party.pid(),
                mode,
                party.token(),
                Optional.ofNullable(party.value()));
    }

    Party with(Mode mode, Optional<String> value) {
        return new Party(session, client, host, pid, mode, token, value);
    }
}
