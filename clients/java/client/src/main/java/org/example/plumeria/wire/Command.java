package org.example.plumeria.wire;

import java.util.List;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/** A change to locks or permits. A mode is encoded as a flag that is true for exclusive. */
public final class Command {
    /** One lock in a lock set. */
    public record Wanted(String name, boolean isExclusive) {}

    final Consumer<Encoder> writer;
    /** Whether the command requests nothing new, so that the window is the only limit that applies. */
    public final boolean onlyFrees;
    /** Writes the part that turns a release into a transfer, or an acquire into a claim. */
    final @Nullable Consumer<Encoder> ticketUse;

    Command(Consumer<Encoder> writer) {
        this(false, writer);
    }

    private Command(boolean onlyFrees, Consumer<Encoder> writer) {
        this(onlyFrees, writer, null);
    }

    private Command(boolean onlyFrees, Consumer<Encoder> writer, @Nullable Consumer<Encoder> ticketUse) {
        this.ticketUse = ticketUse;
        this.onlyFrees = onlyFrees;
        this.writer = writer;
    }

    public static Command acquire(String name, boolean isExclusive) {
        return new Command(out -> out.number(0).text(name).flag(isExclusive));
    }

    public static Command cancel(String name, long acquire) {
        return new Command(true, out -> out.number(1).text(name).number(acquire));
    }

    public static Command release(String name, long token) {
        return new Command(true, out -> out.number(2).text(name).number(token).flag(false));
    }

    public static Command releaseAndRequeue(String name, long token, boolean isExclusive) {
        return new Command(
                out -> out.number(2).text(name).number(token).flag(true).flag(isExclusive));
    }

    public static Command transfer(String name, long token, byte[] secret, long withinMs) {
        return new Command(
                false,
                release(name, token).writer,
                out -> out.number(0).raw(secret).number(withinMs));
    }

    public static Command claim(String name, byte[] secret) {
        return new Command(
                false, acquire(name, true).writer, out -> out.number(1).raw(secret));
    }

    boolean hasTicket() {
        return ticketUse != null;
    }

    /** Acquires a lock set. The locks must be sorted by name in byte order. */
    public static Command acquireAll(List<Wanted> locks) {
        return new Command(out -> writeSet(out.number(5), locks));
    }

    static void writeSet(Encoder out, List<Wanted> locks) {
        out.number(locks.size());
        locks.forEach(lock -> out.text(lock.name()).flag(lock.isExclusive()));
    }

    public static Command acquirePermit(String name, long limit, long weight, boolean waits) {
        return new Command(
                out -> out.number(6).text(name).number(limit).number(weight).flag(waits));
    }

    public static Command releasePermit(String name, long acquire) {
        return new Command(true, out -> out.number(7).text(name).number(acquire));
    }
}
