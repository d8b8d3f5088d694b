package org.example.plumeria.wire;

import java.net.ProtocolException;
import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/** A member's answers. Fields that a variant lacks are 0, false, empty or null. */
public final class Answers {
    private Answers() {}

    /** A new session. */
    public record Opened(long session, long leaseMs) {}

    /** The answer to one keep-alive. */
    public record Renewed(
            @Nullable Refusal refusal,
            List<Notice> notices,
            boolean hasMore,
            long spreadMs,
            boolean isNearLockLimit,
            @Nullable Long waitsVersion) {
        static Renewed read(Decoder in) throws ProtocolException {
            Decoder.require(in.number() == 1, "wrong number of renewed sessions");
            in.number();
            Refusal refusal = in.optional(Refusal::read);
            List<Notice> notices = List.of();
            boolean hasMore = false;
            if (refusal == null) {
                in.number();
                notices = in.list(Notice::read);
                hasMore = in.flag();
            }
            long spreadMs = in.number();
            boolean isNearLockLimit = in.flag();
            Decoder.require(in.number() == 1, "wrong number of versions");
            return new Renewed(refusal, notices, hasMore, spreadMs, isNearLockLimit, in.optional(Decoder::number));
        }
    }

    /**
     * A connection carries one session, so every group of notices belongs to it. An empty group means that notices were
     * lost.
     */
    public record Mail(List<List<Notice>> notices, List<Question> questions) {
        static List<List<Notice>> readNotices(Decoder in) throws ProtocolException {
            return in.list(group -> {
                group.number();
                return group.list(Notice::read);
            });
        }
    }

    /** Asks whether the application is using a lock in a mode that conflicts with what another session wants. */
    public record Question(long number, long session, String name, boolean isExclusive) {
        static Question read(Decoder in) throws ProtocolException {
            return new Question(in.number(), in.number(), in.text(), in.flag());
        }
    }

    /** A session's allowed acquires that are waiting and numbered below {@code below}, in ascending order. */
    public record SessionWaits(long version, long below, List<Long> waiting) {
        /** Whether the client must resend this queued acquire. */
        public boolean lacks(long acquire) {
            return acquire < below && Collections.binarySearch(waiting, acquire) < 0;
        }
    }

    /**
     * A member of a view. Behind a load balancer it has no address, and it can only become the primary while in sync.
     */
    public record Member(@Nullable Endpoint endpoint, boolean isWitness, boolean canBePrimary) {
        private static final long PRIMARY = 0;
        private static final long BACKUP = 1;
        private static final long WITNESS = 3;

        static Member read(Decoder in, boolean isInSync) throws ProtocolException {
            Endpoint endpoint = Endpoint.parseOrNull(in.text());
            long role = in.number();
            return new Member(endpoint, role == WITNESS, isInSync && (role == PRIMARY || role == BACKUP));
        }
    }

    /** What a member knows about its view. {@code members} is ordered by id. */
    public record Status(boolean isServing, long view, long primary, Map<Long, Member> members) {
        static Status read(Decoder in) throws ProtocolException {
            in.number();
            in.skipUint128();
            in.number();
            boolean isServing = in.flag();
            in.optional(Decoder::text);
            Status status = new Status(isServing, 0, 0, Map.of());
            if (in.flag()) {
                status = new Status(isServing, in.number(), in.number(), readMembers(in));
            }
            for (int op = 0; op < 3; op++) {
                in.number();
            }
            in.text();
            in.text();
            in.number();
            return status;
        }

        private static Map<Long, Member> readMembers(Decoder in) throws ProtocolException {
            List<Long> inSync = in.list(Decoder::number);
            Decoder.Reader<Map.Entry<Long, Member>> slot = entry -> {
                long id = entry.number();
                return Map.entry(id, Member.read(entry, inSync.contains(id)));
            };
            Map<Long, Member> members = new TreeMap<>(Long::compareUnsigned);
            in.list(slot).forEach(entry -> members.put(entry.getKey(), entry.getValue()));
            return members;
        }
    }

    /** The result of writing a value or mark. The write succeeded if the lock is held and the other fields are null. */
    public record Written(
            boolean isHeld,
            @Nullable String limit,
            @Nullable Mark taken) {
        static Written readPublished(Decoder in) throws ProtocolException {
            int variant = in.variant(3);
            return new Written(variant != 1, variant == 2 ? in.text() : null, null);
        }

        static Written readMarked(Decoder in) throws ProtocolException {
            int variant = in.variant(4);
            if (variant != 1) {
                return new Written(variant != 2, variant == 3 ? in.text() : null, null);
            }
            return new Written(true, null, Mark.read(in));
        }

        static Written readBegun(Decoder in) throws ProtocolException {
            Written marked = readMarked(in);
            if (in.flag()) {
                Job.read(in);
            }
            return marked;
        }
    }

    /** A job's marked period, in ms since 1970, and the run that marked it. */
    public record Mark(long fromMs, long untilMs, Party by) {
        static Mark read(Decoder in) throws ProtocolException {
            in.text();
            long fromMs = in.number();
            long untilMs = in.number();
            in.number();
            Party by = new Party(in.number(), in.text(), in.text(), in.number(), true, in.number(), 0, null);
            return new Mark(fromMs, untilMs, by);
        }

        public boolean isFor(Instant start, Instant end) {
            return fromMs == start.toEpochMilli() && untilMs == end.toEpochMilli();
        }
    }

    /** A job's latest run, whether its period counts as done, and whether it still holds its lock. */
    public record Job(Mark run, boolean isMarked, boolean isRunning) {
        private static final int RUNNING = 0;

        /** Reads the answer to a call that begins a run. */
        static Optional<Job> readLatest(Decoder in) throws ProtocolException {
            if (!in.flag()) {
                return Optional.empty();
            }
            Written.readMarked(in);
            return Optional.ofNullable(in.optional(Job::read));
        }

        static Job read(Decoder in) throws ProtocolException {
            Mark run = Mark.read(in);
            boolean isMarked = in.flag();
            int outcome = in.variant(5);
            if (outcome == Call.RunOutcome.FAILED.variant) {
                in.optional(Decoder::number);
            }
            in.optional(Decoder::number);
            if (in.flag()) {
                in.text();
                in.text();
                in.number();
            }
            return new Job(run, isMarked, outcome == RUNNING);
        }
    }

    /** A holder, a waiter, or the run that set a mark. */
    public record Party(
            long session,
            String client,
            String host,
            long pid,
            boolean isExclusive,
            long token,
            long sinceMs,
            @Nullable String value) {
        static Party read(Decoder in, boolean hasToken, boolean hasValue) throws ProtocolException {
            Party party = new Party(
                    in.number(),
                    in.text(),
                    in.text(),
                    in.number(),
                    in.flag(),
                    hasToken ? in.number() : 0,
                    in.number(),
                    null);
            return party.with(party.isExclusive, hasValue ? in.optional(Decoder::text) : null);
        }

        static Party of(long session, long token, @Nullable String value) {
            return new Party(session, "", "", 0, false, token, 0, value);
        }

        public Party with(boolean isExclusive, @Nullable String value) {
            return new Party(session, client, host, pid, isExclusive, token, sinceMs, value);
        }
    }

    /** One lock in a page. */
    public record Row(String name, List<Party> holders, List<Party> waiters) {
        static Row read(Decoder in) throws ProtocolException {
            return new Row(
                    in.text(), in.list(d -> Party.read(d, true, true)), in.list(d -> Party.read(d, false, false)));
        }
    }

    /** A permit that is either held, or still being waited for and so without a slot. */
    public record PermitRow(
            String name, Party party, long weight, @Nullable Long slot) {
        static PermitRow read(Decoder in) throws ProtocolException {
            String name = in.text();
            long token = in.number();
            Party party = new Party(in.number(), in.text(), in.text(), in.number(), false, token, 0, null);
            in.number(); // The limit.
            PermitRow row = new PermitRow(name, party, in.number(), in.optional(Decoder::number));
            // The time since the grant, and how long a forcibly released permit still counts.
            in.number();
            in.optional(Decoder::number);
            return row;
        }
    }

    /** Permits, ordered by name and token. A semaphore's holders come before its waiters. */
    public record PermitsPage(List<PermitRow> rows, boolean hasMore) {
        static PermitsPage read(Decoder in) throws ProtocolException {
            in.variant(1);
            in.number(); // The op.
            PermitsPage page = new PermitsPage(in.list(PermitRow::read), in.flag());
            in.optional(Position::read);
            return page;
        }
    }

    /** The position from which a watch continues. */
    public record Position(long watch, long next) {
        static Position read(Decoder in) throws ProtocolException {
            return new Position(in.number(), in.number());
        }
    }

    /** Locks ordered by name, as of this op. */
    public record Page(
            long op,
            List<Row> rows,
            boolean hasMore,
            @Nullable Position position) {
        static Page read(Decoder in) throws ProtocolException {
            return new Page(in.number(), in.list(Row::read), in.flag(), in.optional(Position::read));
        }
    }

    /** A watch's next changes. A missing position means that changes were lost. */
    public record Changes(List<Change> changes, @Nullable Position position) {
        static Changes read(Decoder in) throws ProtocolException {
            return in.flag() ? new Changes(List.of(), null) : new Changes(in.list(Change::read), Position.read(in));
        }
    }
}
