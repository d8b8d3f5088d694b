package org.example.plumeria;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.ProtocolException;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import org.example.plumeria.wire.Answers.Mail;
import org.example.plumeria.wire.Answers.Question;
import org.example.plumeria.wire.Answers.Renewed;
import org.example.plumeria.wire.Call;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Decoder;
import org.example.plumeria.wire.Outcome;
import org.example.plumeria.wire.Refusal;
import org.jspecify.annotations.Nullable;

/** A session's connection to the primary. One thread reads and another writes, and neither runs application code. */
final class Link {
    /** Having several submissions in flight hides the round trip, while keeping the number small lets batches grow. */
    private static final int SUBMISSIONS_MAX = 4;
    /** The client abandons a connection with this many unanswered keep-alives. By then, its lease has run out. */
    private static final int KEEP_ALIVES_MAX = 8;
    /**
     * Maximum unanswered try-acquire questions. Together with the {@link Queries}, they must fit within a member's call
     * limit.
     */
    private static final int QUESTIONS_MAX = 32;
    /** A JVM's clients renew in this many groups, because the first renewal after a sleep is the most expensive. */
    private static final int RENEWAL_GROUPS = 4;

    private static final long BUSY_PAUSE = 20 * Clerk.MS;
    /** If a renewal brings a new revoke, a notice must follow within this time (L16). */
    private static final long NOTICE_GRACE = 200 * Clerk.MS;
    /** How long a release waits to be written (C2). */
    private static final long WRITE_WAIT = Clerk.SECOND;

    private record Pending<T>(Call<T> call, Consumer<T> onAnswer, Consumer<Refusal> onRefusal) {
        void answer(Decoder response) throws ProtocolException {
            try {
                onAnswer.accept(call.answer(response));
            } catch (Refusal refusal) {
                onRefusal.accept(refusal);
            }
        }
    }

    private final Clerk clerk;
    private final Session session;
    final Connection connection;
    private final WaitCheck waits;
    final Lateness lateness;

    private final ByteArrayOutputStream unwritten = new ByteArrayOutputStream();
    private final Map<Long, Pending<?>> pending = new HashMap<>();
    /** The send time of each call that needs a prompt answer, keyed by id, oldest first. */
    private final Map<Long, Long> callSendTimes = new LinkedHashMap<>();

    private final Map<Long, Long> keepAliveSendTimes = new LinkedHashMap<>();
    private final Set<List<Outbox.Entry>> submissions = new LinkedHashSet<>();
    /** The callback for each unanswered try-acquire question, keyed by id. */
    private final Map<Long, Consumer<Boolean>> questions = new HashMap<>();

    private long batchesTaken;
    private long batchesWritten;
    /** Id of the call in the last frame, or 0 if that frame was a cancel. */
    private long lastSentId;
    /** Whether the member has answered that call. If so, it has read all frames and the socket buffer is empty. */
    private boolean isDrained;
    /** Whether waiting for a write has timed out since the last answer to a submission. */
    private boolean isStalled;
    /** Whether the member has renewed the lease or executed a submission. */
    boolean hasServed;
    // Monotonic times.
    private long lastKeepAliveAt;
    private long busyUntil;
    private long noticeDue;

    Link(Clerk clerk, Session session, Connection connection, boolean isReconnect) {
        this.clerk = clerk;
        this.session = session;
        this.connection = connection;
        waits = new WaitCheck(clerk, this, session.id);
        lateness = new Lateness(clerk, this, isReconnect);
        // A new primary is busy, so only send it a renewal when one is due.
        lastKeepAliveAt = isReconnect && clerk.isLive ? session.lease.startMono() : Long.MIN_VALUE;
        // A new session attaches with its first calls. The member has just opened it, so requests need not wait (L30).
        noticeDue = isReconnect ? Long.MAX_VALUE : Long.MIN_VALUE;
    }

    void begin() {
        clerk.pace.onConnected();
        Threads.CONNECTIONS.execute(() -> clerk.runOrClose(this::read));
        // Send the first calls in a separate step. In a fresh JVM, this step can take so long that they would seem
        // late.
        clerk.after(0, this::sendFirstCalls);
    }

    /** Also wakes the writer, which resends the calls that the previous link left unanswered. */
    private void sendFirstCalls() {
        if (isCurrent()) {
            fetchMail(List.of());
            onTick();
            clerk.ticker.reschedule();
        }
    }

    boolean isCurrent() {
        return clerk.link == this;
    }

    /** Handles responses until the link ends. */
    private void read() {
        try {
            do {
                connection.awaitResponse();
            } while (clerk.get(this::onResponse));
        } catch (IOException e) {
            clerk.step(() -> end(e));
        } catch (RuntimeException | Error e) {
            // Outside a step, running out of memory only affects the connection.
            clerk.step(() -> end(new IOException("an internal error occurred in the client: " + e, e)));
            clerk.log(Level.WARNING, "the connection to the cluster failed; the client will reconnect", e);
        }
    }

    /**
     * Returns whether the link is still in use. If it has ended, the response belongs to the connection's next user.
     */
    private boolean onResponse() {
        if (!isCurrent()) {
            return false;
        }
        try {
            Decoder response = connection.takeResponse();
            long id = response.number();
            Pending<?> call = forget(id);
            lateness.beforeAnswer();
            isDrained |= id == lastSentId;
            if (call != null) {
                call.answer(response);
            }
            lateness.afterAnswer();
        } catch (ProtocolException e) {
            end(e);
        }
        return isCurrent();
    }

    /** Writes all frames that are due. */
    void write() {
        try {
            for (byte[] frames = clerk.get(this::nextBatch); frames.length > 0; frames = clerk.get(this::nextBatch)) {
                connection.write(frames);
            }
        } catch (IOException | RuntimeException | Error e) {
            connection.close(new IOException("a write failed: " + e, e));
        }
    }

    private byte[] nextBatch() {
        clerk.settle();
        batchesWritten = batchesTaken;
        clerk.onProgress();
        if (!isCurrent()) {
            return new byte[0];
        }
        if (clerk.now >= busyUntil) {
            submit();
            clerk.queries.send(this);
        }
        byte[] frames = unwritten.toByteArray();
        unwritten.reset();
        batchesTaken += frames.length > 0 ? 1 : 0;
        return frames;
    }

    /** Waits outside a step until the release has left the process (C2). A hung member costs only one such wait. */
    void awaitWrite(HoldState released) {
        long deadline = Clerk.mono() + WRITE_WAIT;
        awaitProgress(deadline, () -> !released.isReleaseDue());
        long batch = clerk.getOrClose(() -> batchesTaken);
        awaitProgress(deadline, () -> batchesWritten >= batch);
    }

    /** Like {@link #awaitWrite}, but until the primary has executed the release. */
    void awaitOutcome(HoldState released) {
        awaitProgress(Clerk.mono() + WRITE_WAIT, () -> !released.locks.get(0).isReleasing(released.token));
    }

    private void awaitProgress(long deadline, BooleanSupplier condition) {
        if (!clerk.await(deadline - Clerk.mono(), () -> isStalled || !isCurrent() || condition.getAsBoolean())) {
            clerk.step(() -> {
                isStalled = true;
                clerk.onProgress();
            });
        }
    }

    /** Ends the link and its connection. */
    void end(IOException why) {
        onEnded(connection.close(why));
    }

    /**
     * Ends the link but keeps its connection, unless the connection itself (its certificate, for example) may have
     * caused the rejection.
     */
    void leave(Refusal refusal) {
        onEnded(refusal.isFinal() ? connection.close(refusal) : refusal);
    }

    private void onEnded(IOException why) {
        if (isCurrent()) {
            detach();
            clerk.keeper.onLinkEnded(this, why);
        }
    }

    /** Returns the unanswered requests to the session. */
    void detach() {
        clerk.link = null;
        submissions.forEach(session.outbox.resendQueue::addAll);
        clerk.queries.onLinkEnded();
        List<Consumer<Boolean>> unanswered = List.copyOf(questions.values());
        questions.clear();
        unanswered.forEach(onAnswer -> onAnswer.accept(false));
        clerk.onProgress();
        // The next link needs the writer, which a hung member could block forever.
        if (batchesWritten < batchesTaken) {
            connection.close(Route.unused());
        }
    }

    /** Returns the frames that make the member drop all unanswered calls. */
    byte[] cancelFrames() {
        ByteArrayOutputStream frames = new ByteArrayOutputStream();
        pending.keySet().forEach(id -> frames.writeBytes(Call.cancelFrame(id)));
        return frames.toByteArray();
    }

    <T> long send(Call<T> call, boolean isPrompt, Consumer<T> onAnswer, Consumer<Refusal> onRefusal) {
        long id = expect(call, onAnswer, onRefusal);
        if (isPrompt) {
            callSendTimes.put(id, clerk.now);
            clerk.ticker.scheduleSoon();
        }
        unwritten.writeBytes(call.frame(id));
        clerk.writer.wake();
        return id;
    }

    private <T> long expect(Call<T> call, Consumer<T> onAnswer, Consumer<Refusal> onRefusal) {
        lastSentId = connection.nextId();
        isDrained = false;
        pending.put(lastSentId, new Pending<>(call, onAnswer, onRefusal));
        return lastSentId;
    }

    /**
     * Waking the writer would account for much of an idle client's cost, so the step writes the frame itself if that
     * cannot block: the writer is idle, the socket buffer is empty, and no TLS provider is involved.
     */
    private long sendKeepAlive(Call<Renewed> call, Consumer<Renewed> onAnswer) {
        if (!isDrained || batchesWritten < batchesTaken || clerk.settings.tls() != null) {
            return send(call, false, onAnswer, this::onRefusal);
        }
        long id = expect(call, onAnswer, this::onRefusal);
        try {
            connection.write(call.frame(id));
        } catch (IOException | OutOfMemoryError e) {
            connection.close(new IOException("a write failed: " + e, e));
        }
        return id;
    }

    void cancel(long id) {
        if (forget(id) != null) {
            lastSentId = 0;
            isDrained = false;
            unwritten.writeBytes(Call.cancelFrame(id));
        }
    }

    void cancelIfCurrent(long id) {
        if (isCurrent() && pending.containsKey(id)) {
            cancel(id);
            clerk.writer.wake();
        }
    }

    private @Nullable Pending<?> forget(long id) {
        callSendTimes.remove(id);
        keepAliveSendTimes.remove(id);
        questions.remove(id);
        return pending.remove(id);
    }

    void onRefusal(Refusal refusal) {
        if (refusal.kind == Refusal.Kind.BUSY) {
            busyUntil = clerk.now + BUSY_PAUSE;
            clerk.after(BUSY_PAUSE, clerk.writer::wake);
        } else if (refusal.kind == Refusal.Kind.SESSION_GONE) {
            onSessionGone();
        } else {
            leave(refusal);
        }
    }

    private void onSessionGone() {
        clerk.endSession("it expired or was terminated");
    }

    private void submit() {
        while (session.hasBegun && submissions.size() < SUBMISSIONS_MAX) {
            List<Outbox.Entry> batch = session.outbox.take();
            if (batch.isEmpty()) {
                return;
            }
            submissions.add(batch);
            long sent = clerk.now;
            send(
                    Call.submit(
                            session.id,
                            session.outbox.floor(),
                            batch.stream().map(entry -> entry.request).toList()),
                    true,
                    outcomes -> onOutcomes(batch, outcomes, sent),
                    refusal -> {
                        submissions.remove(batch);
                        session.outbox.resendQueue.addAll(batch);
                        onRefusal(refusal);
                    });
        }
    }

    private void onOutcomes(List<Outbox.Entry> batch, List<Outcome> outcomes, long sent) {
        clerk.pace.onAnswered(clerk.now - sent);
        if (outcomes.size() != batch.size()) {
            end(Decoder.malformed(outcomes.size() + " results for " + batch.size() + " requests"));
        } else if (outcomes.stream().anyMatch(outcome -> outcome.kind() == Outcome.Kind.SESSION_GONE)) {
            onSessionGone();
        } else {
            submissions.remove(batch);
            hasServed = true;
            isStalled = false;
            clerk.onProgress();
            for (int i = 0; i < batch.size(); i++) {
                session.outbox.onOutcome(batch.get(i), outcomes.get(i));
            }
            if (session.outbox.hasDue() || !session.outbox.resendQueue.isEmpty()) {
                clerk.writer.wake();
            }
        }
    }

    private void fetchMail(List<Long> inUse) {
        send(Call.fetchMail(inUse), false, this::onMail, this::leave);
    }

    private void onMail(Mail mail) {
        // A notice can invalidate a guard, so handle the notices before the questions.
        noticeDue = mail.notices().isEmpty() ? noticeDue : Long.MAX_VALUE;
        mail.notices().forEach(clerk::onNotices);
        if (mail.notices().contains(List.of())) {
            waits.onNoticesLost();
        }
        fetchMail(mail.questions().stream()
                .filter(this::isInUse)
                .map(Question::number)
                .toList());
    }

    private boolean isInUse(Question question) {
        return question.session() == session.id
                && clerk.hasConflictingGuard(question.name(), question.isExclusive() ? Mode.EXCLUSIVE : Mode.SHARED);
    }

    boolean acceptsQuestion() {
        return questions.size() < QUESTIONS_MAX;
    }

    /** The answer depends on another client, so its delay says nothing about the member. Any failure means "no". */
    long sendQuestion(Call<Boolean> call, Consumer<Boolean> onAnswer) {
        long id = send(call, false, onAnswer, refusal -> onAnswer.accept(false));
        questions.put(id, onAnswer);
        return id;
    }

    private long oldestAge(Map<Long, Long> sent) {
        return sent.isEmpty() ? 0 : clerk.now - sent.values().iterator().next();
    }

    /** Monotonic send time of the oldest call that the member should answer promptly, or {@code Long.MAX_VALUE}. */
    long oldestCall() {
        if (callSendTimes.isEmpty() && keepAliveSendTimes.isEmpty()) {
            return Long.MAX_VALUE;
        }
        return clerk.now - Math.max(oldestAge(callSendTimes), oldestAge(keepAliveSendTimes));
    }

    /** Monotonic time at which the oldest answer is due, or {@code Long.MAX_VALUE}. */
    long answerDue() {
        return Math.min(
                callSendTimes.isEmpty() ? Long.MAX_VALUE : clerk.now - oldestAge(callSendTimes),
                keepAliveSendTimes.isEmpty()
                        ? Long.MAX_VALUE
                        : clerk.now - oldestAge(keepAliveSendTimes) + clerk.pace.renewalDue());
    }

    /** Whether an answer is overdue. */
    boolean isSuspect() {
        long waited = Math.max(oldestAge(callSendTimes), oldestAge(keepAliveSendTimes) - clerk.pace.primaryTick());
        return lateness.health == Lateness.Health.SILENT || waited > clerk.pace.timeout(Pace.LATE_ANSWER_TIMEOUT);
    }

    private long nextKeepAlive() {
        long interval = clerk.pace.renewalInterval(!clerk.waiters.isEmpty(), !keepAliveSendTimes.isEmpty());
        if (!keepAliveSendTimes.isEmpty()) {
            return lastKeepAliveAt + interval;
        }
        long spacing = interval / RENEWAL_GROUPS;
        // If the wall clock has jumped forward, that also uses up part of the interval.
        long slept = lastKeepAliveAt == session.lease.startMono() ? session.lease.wallClockLead() : 0;
        return (lastKeepAliveAt + interval - slept) / spacing * spacing;
    }

    /** Monotonic time at which the link needs a tick. */
    long nextDue() {
        long due = Math.min(nextKeepAlive(), Math.min(noticeDue, waits.nextDue()));
        return callSendTimes.isEmpty() ? due : clerk.now;
    }

    /** Sends whatever is due. */
    void onTick() {
        if (clerk.now >= nextKeepAlive()) {
            if (keepAliveSendTimes.size() == KEEP_ALIVES_MAX) {
                end(Route.silenceError());
                return;
            }
            keepAlive();
        }
        waits.onTick();
        if (clerk.now >= noticeDue) {
            sendAttach();
        }
        lateness.onTick();
    }

    /** Call it if the session may have been attached to another connection, which would have received its notices. */
    void reclaimNotices() {
        sendAttach();
        waits.onNoticesLost();
    }

    private void sendAttach() {
        noticeDue = Long.MAX_VALUE;
        send(Call.attach(session.id, session.nonce), true, this::onAttached, refusal -> {
            noticeDue = clerk.now + BUSY_PAUSE;
            clerk.ticker.reschedule();
            onRefusal(refusal);
        });
    }

    private void onAttached(boolean isAlive) {
        if (!isAlive) {
            onSessionGone();
        }
    }

    private void keepAlive() {
        Lease renewed = new Lease(session.lease.length(), clerk.now, clerk.wall, 0);
        lastKeepAliveAt = clerk.now;
        Call<Renewed> call = Call.renewWaits(session.id, ++session.keepAliveNumber, session.outbox.floor());
        keepAliveSendTimes.put(sendKeepAlive(call, answer -> onRenewed(renewed, answer)), clerk.now);
    }

    private void onRenewed(Lease renewed, Renewed answer) {
        Refusal refusal = answer.refusal();
        if (refusal != null) {
            onRefusal(refusal);
            return;
        }
        // The primary does not block a forcibly released lock for the renewed lease, so its guards must be invalidated
        // first (L28).
        if (clerk.onNotices(answer.notices())) {
            noticeDue = Math.min(noticeDue, clerk.now + NOTICE_GRACE);
        }
        clerk.onRenewed(renewed);
        if (!answer.hasMore() && !clerk.yieldingLocks.isEmpty()) {
            clerk.settle();
            List.copyOf(clerk.yieldingLocks).forEach(lock -> lock.onRevokesListed(renewed.startMono()));
        }
        waits.onVersion(answer.waitsVersion());
        hasServed = true;
        clerk.pace.onRenewed(clerk.now - renewed.startMono(), answer.spreadMs());
        if (answer.isNearLockLimit()) {
            clerk.cache.onNearLockLimit();
        }
        clerk.ticker.reschedule();
    }
}
