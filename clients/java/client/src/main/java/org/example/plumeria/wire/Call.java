package org.example.plumeria.wire;

import java.math.BigInteger;
import java.net.ProtocolException;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Consumer;
import org.example.plumeria.wire.Answers.Changes;
import org.example.plumeria.wire.Answers.Mail;
import org.example.plumeria.wire.Answers.Opened;
import org.example.plumeria.wire.Answers.Page;
import org.example.plumeria.wire.Answers.Position;
import org.example.plumeria.wire.Answers.Question;
import org.example.plumeria.wire.Answers.Renewed;
import org.example.plumeria.wire.Answers.SessionWaits;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Answers.Written;
import org.jspecify.annotations.Nullable;

/** A call with its arguments, and the decoder for its answer. Every call is safe to retry. */
public final class Call<T> {
    /** A command and its sequence number within the session. */
    public record Request(long number, Command command) {}

    /** The grant under which a value or mark is written, and the write's sequence number. */
    public record Write(long session, String name, long token, long number) {
        private Encoder to(Encoder out) {
            return out.number(session).text(name).number(token).number(number);
        }
    }

    /** How a run ended. */
    public enum RunOutcome {
        SUCCEEDED(1),
        FAILED(2),
        UNKNOWN(4);

        final int variant;

        RunOutcome(int variant) {
            this.variant = variant;
        }
    }

    private static final int STATUS = 5;
    private static final int DEADLINE_S = 3600;
    /** The trace id and the span id. */
    private static final int TRACE_BYTES = 17;

    private final int number;
    private final Consumer<Encoder> arguments;
    private final Decoder.Reader<T> reader;

    private Call(int number, Consumer<Encoder> arguments, Decoder.Reader<T> reader) {
        this.number = number;
        this.arguments = arguments;
        this.reader = reader;
    }

    public byte[] frame(long id) {
        Encoder out = new Encoder()
                .number(0)
                .number(DEADLINE_S)
                .number(0)
                .zeros(TRACE_BYTES)
                .flag(true);
        arguments.accept(out.number(id).number(number));
        return out.frame();
    }

    /** Returns the frame that makes a member drop a call. */
    public static byte[] cancelFrame(long id) {
        return new Encoder().number(1).zeros(TRACE_BYTES).flag(true).number(id).frame();
    }

    /** Reads the part of a response that follows its id. */
    public T answer(Decoder in) throws Refusal, ProtocolException {
        if (in.flag()) {
            in.number();
            throw new Refusal(Refusal.Kind.UNKNOWN, in.text());
        }
        Decoder.require(in.number() == number, "the response belongs to another call");
        if (number != STATUS && in.flag()) {
            Refusal refusal = Refusal.read(in);
            in.end();
            throw refusal;
        }
        T answer = reader.read(in);
        in.end();
        return answer;
    }

    public static Call<Opened> open(
            BigInteger nonce, long leaseMs, String client, String host, long pid, long lockDelayMs) {
        return new Call<>(
                9,
                out -> out.number(nonce)
                        .number(leaseMs)
                        .text(client)
                        .text(host)
                        .number(pid)
                        .number(lockDelayMs)
                        .flag(false),
                in -> new Opened(in.number(), in.number()));
    }

    /** Attaches a session to the connection. The answer is false if the session has ended. */
    public static Call<Boolean> attach(long session, BigInteger nonce) {
        return new Call<>(
                24,
                out -> out.number(1).number(session).number(nonce),
                in -> in.list(Decoder::flag).equals(List.of(true)));
    }

    public static Call<Renewed> renewWaits(long session, long stamp, long floor) {
        return new Call<>(27, out -> out.number(1).number(session).number(stamp).number(floor), Renewed::read);
    }

    public static Call<SessionWaits> listWaits(long session) {
        return new Call<>(
                38,
                out -> out.number(session),
                in -> new SessionWaits(in.number(), in.number(), in.list(Decoder::number)));
    }

    /**
     * Fetches notices and questions, and answers the previous fetch's questions. {@code inUse} lists the numbers of
     * those answered with "yes".
     */
    public static Call<Mail> fetchMail(List<Long> inUse) {
        return new Call<>(
                40,
                out -> {
                    out.number(inUse.size());
                    inUse.forEach(out::number);
                },
                in -> new Mail(Mail.readNotices(in), in.list(Question::read)));
    }

    /**
     * Asks whether the locks are in use. They must be sorted by name in byte order. An unknown answer is reported as
     * false (L45).
     */
    public static Call<Boolean> isInUse(long session, List<Command.Wanted> locks) {
        return new Call<>(39, out -> Command.writeSet(out.number(session), locks), Decoder::flag);
    }

    public static Call<List<Outcome>> submit(long session, long floor, List<Request> requests) {
        Call<List<Outcome>> plain = new Call<>(
                1,
                out -> {
                    out.number(session).number(floor).number(requests.size());
                    requests.forEach(request -> request.command().writer.accept(out.number(request.number())));
                },
                in -> in.list(Outcome::read));
        for (Request request : requests) {
            if (request.command().hasTicket()) {
                return withTickets(plain, requests);
            }
        }
        return plain;
    }

    private static Call<List<Outcome>> withTickets(Call<List<Outcome>> plain, List<Request> requests) {
        List<Request> found = requests.stream()
                .filter(request -> request.command().hasTicket())
                .toList();
        Consumer<Encoder> arguments = out -> {
            plain.arguments.accept(out.number(3));
            out.number(found.size());
            for (Request request : found) {
                Objects.requireNonNull(request.command().ticketUse).accept(out.number(request.number()));
            }
        };
        return new Call<>(100, arguments, in -> {
            Decoder.require(in.number() == 2, "the response has no results");
            return plain.reader.read(in);
        });
    }

    public static Call<Boolean> close(long session) {
        return new Call<>(3, out -> out.number(session), in -> true);
    }

    public static Call<Status> status() {
        return new Call<>(STATUS, out -> {}, Status::read);
    }

    public static Call<Written> publish(Write write, String value) {
        return new Call<>(14, out -> write.to(out).text(value), Written::readPublished);
    }

    public static Call<Written> setMark(Write write, long fromMs, long untilMs, long startedMs, boolean onlyChecks) {
        return new Call<>(
                19,
                out -> write.to(out)
                        .number(fromMs)
                        .number(untilMs)
                        .number(startedMs)
                        .flag(onlyChecks),
                Written::readMarked);
    }

    /**
     * Begins a run that has no schedule and reports its end. The answer is empty if the cluster cannot store the run.
     */
    public static Call<Optional<Written>> beginRun(
            Write write, long fromMs, long untilMs, long startedMs, boolean marksOnSuccess) {
        Consumer<Encoder> mark = setMark(write, fromMs, untilMs, startedMs, false).arguments;
        return new Call<>(
                28,
                mark.andThen(out -> out.flag(false).flag(marksOnSuccess).flag(true)),
                in -> Optional.ofNullable(in.optional(Written::readBegun)));
    }

    /** Reads the job's latest run. It asks to begin a run without a grant, which never succeeds. */
    public static Call<Optional<Answers.Job>> latestRun(long session, String name) {
        return new Call<>(
                28, beginRun(new Write(session, name, 0, 0), 0, 1, 0, false).arguments, Answers.Job::readLatest);
    }

    /** Ends the run that began with this write. The answer says whether the outcome is stored. */
    public static Call<Boolean> endRun(Write write, RunOutcome outcome, long endedMs) {
        Consumer<Encoder> arguments = out -> {
            out.number(write.session())
                    .text(write.name())
                    .number(write.number())
                    .number(outcome.variant);
            if (outcome == RunOutcome.FAILED) {
                out.flag(false); // It has no exit status.
            }
            out.number(endedMs);
        };
        return new Call<>(29, arguments, Decoder::flag);
    }

    public static Call<Page> readLocks(String prefix, @Nullable String after, int limit, boolean watches) {
        return new Call<>(
                15,
                out -> {
                    out.text(prefix).flag(after != null);
                    if (after != null) {
                        out.text(after);
                    }
                    out.number(limit).flag(watches);
                },
                Page::read);
    }

    /** Lists one page of permits. {@code after} is the last permit of the previous page. */
    public static Call<Answers.PermitsPage> listPermits(String prefix, Answers.@Nullable PermitRow after) {
        return new Call<>(
                21,
                out -> {
                    out.number(0).text(prefix).flag(after != null);
                    if (after != null) {
                        out.text(after.name()).number(after.party().token());
                    }
                    out.flag(false); // No watch follows.
                },
                Answers.PermitsPage::read);
    }

    public static Call<Changes> fetchChanges(String prefix, Position from, long waitMs) {
        return new Call<>(
                16,
                out -> out.text(prefix).number(from.watch()).number(from.next()).number(waitMs),
                Changes::read);
    }
}
