package org.example.plumeria;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.BooleanSupplier;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;

/** Asks other members for their view while an answer of the primary is late. One thread at a time uses it. */
final class Questions {
    /** After this many answers of a member that does not serve, the client asks the next. The first may be cut off. */
    private static final int DOUBTS_EACH = 3;

    private final Route route;
    private final Connection late;
    private final Errand<Status> errand;

    /** Number of questions so far. */
    int asked;

    private int failures;
    /** Number of answers from members that do not serve. */
    private int doubts;

    Questions(Pool pool, Connection late, BooleanSupplier isWanted) {
        this.late = late;
        route = pool.route;
        errand = new Errand<>(pool, route.welcomeTimeout(), isWanted, other -> other.ask(Call.status()));
    }

    /** Asks one member. Returns the address of the primary if that member serves in a later view with another one. */
    Optional<String> newPrimary(long knownView, long spread) {
        asked++;
        List<Endpoint> others = route.endpointsAfter(late.endpoint);
        others.remove(late.endpoint);
        if (others.isEmpty()) {
            return Optional.empty();
        }
        // The client stays with one member while that member serves, because each further one costs a handshake.
        Endpoint endpoint = others.get((doubts / DOUBTS_EACH + failures) % others.size());
        long timeout = route.dialTimeout(others.size(), failures) + spread;
        errand.visit(endpoint, timeout, 0);
        Errand.Result<Status> result = errand.await(errand.deadline(endpoint, timeout, 0));
        Status status = result == null ? null : result.answer();
        if (status == null) {
            failures++;
        } else if (!status.isServing()) {
            doubts++;
        } else if (status.view() > knownView && status.primary() != late.member()) {
            return status.members().stream()
                    .filter(member -> member.getKey() == status.primary())
                    .map(Map.Entry::getValue)
                    .findAny();
        }
        return Optional.empty();
    }
}
