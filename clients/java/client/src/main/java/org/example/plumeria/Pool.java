package org.example.plumeria;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.function.Predicate;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;

/**
 * A client's spare connections, and the dials that open them.
 *
 * <p>Invariants:
 *
 * <ul>
 *   <li>There is at most one spare connection per member, and at most one unanswered call per spare connection.
 *   <li>A connection is never closed because an answer is late, since a new handshake would only add to a slow member's
 *       load (L32).
 *   <li>Only dials and calls occupy a thread, so a broken idle connection is not noticed until its next call.
 *   <li>A cancelled dial or a closed connection reports no result.
 * </ul>
 */
final class Pool {
    /** Runs outside a step, and returns no later than when its connection closes. */
    interface Work<T> {
        T run() throws IOException;
    }

    final List<Spare> spares = new ArrayList<>();
    /** The dials in progress, oldest first. */
    final List<Dial> dials = new ArrayList<>();

    /** Only replaced in tests. */
    Descriptors descriptors = Descriptors.OF_PROCESS;

    private final Clerk clerk;

    Pool(Clerk clerk) {
        this.clerk = clerk;
    }

    /** Starts a dial whose result goes to the keeper. The timeout applies to the TCP connect. */
    Dial dial(Endpoint endpoint, MemberSet wanted, long timeout) {
        return start(new Dial(endpoint, wanted), timeout);
    }

    Dial start(Dial dial, long timeout) {
        dials.add(dial);
        long began = clerk.now;
        long welcomeTimeout = Math.max(timeout, clerk.pace.welcomeTimeout());
        inBackground(
                () -> dial.run(clerk.settings.tls(), timeout, welcomeTimeout),
                connection -> {
                    if (dials.remove(dial)) {
                        // A late welcome reflects the member's queue, not the network.
                        clerk.pace.onDialled(Math.min(clerk.now - began, timeout));
                        clerk.keeper.onWelcome(dial, connection);
                    }
                },
                failure -> {
                    dial.cancel();
                    if (dials.remove(dial)) {
                        clerk.keeper.onDialFailed(dial, failure);
                    }
                });
        return dial;
    }

    /** Runs work on an idle connection. If the work throws, the connection is closed and the keeper is told why. */
    <T> void call(Spare spare, Work<T> work, Consumer<T> onResult) {
        spare.callSentAt = clerk.now;
        inBackground(
                work,
                result -> {
                    spare.callSentAt = Long.MAX_VALUE;
                    if (spares.contains(spare)) {
                        onResult.accept(result);
                    }
                },
                failure -> {
                    if (spares.remove(spare)) {
                        clerk.keeper.onSpareFailed(spare, spare.connection.close(failure));
                    }
                });
    }

    private <T> void inBackground(Work<T> work, Consumer<T> onResult, Consumer<IOException> onFailure) {
        Threads.CONNECTIONS.execute(() -> {
            Runnable report;
            try {
                T result = work.run();
                report = () -> onResult.accept(result);
            } catch (IOException e) {
                report = () -> onFailure.accept(e);
            } catch (RuntimeException | Error e) {
                // Outside a step, running out of memory only affects the connection.
                report = () -> onFailure.accept(new IOException("an internal error occurred in the client: " + e, e));
            }
            clerk.keeper.onEvent(report);
        });
    }

    /** Makes a connection the spare one for its member. */
    Spare add(Connection connection) {
        closeMember(connection.member());
        Spare spare = new Spare(connection);
        spares.add(spare);
        return spare;
    }

    Optional<Spare> of(long member) {
        return spares.stream().filter(spare -> spare.member() == member).findAny();
    }

    List<Dial> dialsTo(Endpoint endpoint) {
        return dials.stream().filter(dial -> dial.endpoint.equals(endpoint)).toList();
    }

    void closeMember(long member) {
        close(spare -> spare.member() == member);
    }

    void close(Predicate<Spare> isUnwanted) {
        for (Spare spare : spares.stream().filter(isUnwanted).toList()) {
            spares.remove(spare);
            spare.connection.close(Route.unused());
        }
    }

    /** Closes as many of these connections as needed to bring the process within its descriptor budget. */
    void closeIfShortOfDescriptors(Predicate<Spare> isOffered) {
        for (Spare spare : List.copyOf(spares)) {
            if (isOffered.test(spare) && descriptors.giveBack()) {
                closeMember(spare.member());
            }
        }
    }

    void cancelDials(Predicate<Dial> isUnwanted) {
        for (Dial dial : dials.stream().filter(isUnwanted).toList()) {
            dials.remove(dial);
            dial.cancel();
        }
    }

    void clear() {
        cancelDials(dial -> true);
        close(spare -> true);
    }
}
