package org.example.plumeria.driver;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.example.plumeria.Builder;
import org.example.plumeria.ClosedException;
import org.example.plumeria.Guard;
import org.example.plumeria.Hold;
import org.example.plumeria.InUseException;
import org.example.plumeria.Job;
import org.example.plumeria.LockLostException;
import org.example.plumeria.LockRequest;
import org.example.plumeria.Mode;
import org.example.plumeria.Permit;
import org.example.plumeria.Plumeria;
import org.example.plumeria.PlumeriaException;
import org.example.plumeria.Request;
import org.example.plumeria.TicketSpentException;
import org.example.plumeria.TransferUnknownException;
import org.example.plumeria.UnavailableException;
import org.example.plumeria.Watch;

/** Executes the commands described in tests/conformance/README.md, for the conformance suite and the fault campaign. */
public final class Driver {
    private static final Recorder RECORDER = new Recorder();

    private final Plumeria client;
    private final AtomicInteger losses;
    private final Map<String, Hold> holds = new ConcurrentHashMap<>();
    /** Each hold's loss signal. */
    private final Map<String, CountDownLatch> signals = new ConcurrentHashMap<>();
    /** The commands for each critical section started by {@code enter} or {@code job}. */
    private final Map<String, BlockingQueue<String>> sectionCommands = new ConcurrentHashMap<>();

    private volatile Duration grace = Duration.ZERO;
    private boolean isEnding;

    private Driver(Plumeria client, AtomicInteger losses) {
        this.client = client;
        this.losses = losses;
    }

    public static void main(String[] arguments) throws IOException {
        AtomicInteger losses = new AtomicInteger();
        Driver driver;
        try {
            driver = new Driver(
                    settings(List.of(arguments))
                            .onSessionLost(losses::incrementAndGet)
                            .build(),
                    losses);
        } catch (IllegalArgumentException e) {
            System.out.println("0 invalid " + e.getMessage());
            System.exit(2);
            return;
        }
        for (String setting : List.of(arguments).subList(3, arguments.length)) {
            if (setting.startsWith("grace_ms=")) {
                driver.grace = millis(setting.substring("grace_ms=".length()));
            }
        }
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            List<String> words = List.of(line.split(" ", -1));
            new Thread(() -> driver.serve(words.get(0), words.get(1), words.subList(2, words.size()))).start();
        }
        driver.end();
    }

    private static Builder settings(List<String> arguments) {
        Builder builder = Plumeria.builder().name(arguments.get(1)).lease(millis(arguments.get(2)));
        if (!arguments.get(0).equals("-")) {
            builder.endpoints(arguments.get(0));
        }
        for (String setting : arguments.subList(3, arguments.size())) {
            String value = setting.substring(setting.indexOf('=') + 1);
            switch (setting.substring(0, setting.indexOf('='))) {
                case "cache" -> builder.cache(Boolean.parseBoolean(value));
                case "lock_delay_ms" -> builder.lockDelay(millis(value));
                case "connect_timeout_ms" -> builder.connectTimeout(millis(value));
                case "listener" -> builder.listener(RECORDER.inMode(value));
                case "grace_ms" -> {} // It is set per acquisition.
                case "hook" ->
                    builder.onRevoke(lock -> Files.writeString(
                            Path.of(value), lock.name() + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND));
                default -> throw new IllegalArgumentException("unknown setting " + setting);
            }
        }
        return builder;
    }

    private void end() {
        synchronized (this) {
            isEnding = true;
        }
        holds.keySet().forEach(this::release);
        try {
            client.close();
        } catch (PlumeriaException e) {
            System.err.println(e.getMessage());
        }
        System.exit(0);
    }

    private synchronized void respond(String id, String answer) {
        if (!isEnding) {
            System.out.println(id + " " + answer.replace('\n', ' '));
        } else {
            release(id);
        }
    }

    private void serve(String command, String id, List<String> words) {
        BlockingQueue<String> commands = sectionCommands.get(id);
        if (commands != null && List.of("nest", "release", "finish").contains(command)) {
            commands.add(command);
            return;
        }
        try {
            respond(id, execute(command, id, words));
        } catch (InUseException e) {
            respond(id, "timeout");
        } catch (TicketSpentException e) {
            respond(id, "spent");
        } catch (TransferUnknownException e) {
            respond(id, "unknown " + e.ticket() + " " + e);
        } catch (UnavailableException e) {
            respond(id, (e.isTimeout() ? "lost timeout+unavailable " : "lost unavailable ") + e.getMessage());
        } catch (LockLostException e) {
            respond(id, "lost lost " + e.getMessage());
        } catch (ClosedException e) {
            respond(id, "lost closed " + e.getMessage());
        } catch (InterruptedException | IOException | RuntimeException e) {
            respond(id, "error " + e);
        }
    }

    private String execute(String command, String id, List<String> words) throws InterruptedException, IOException {
        return switch (command) {
            case "acquire" -> {
                Mode mode = words.get(1).equals("shared") ? Mode.SHARED : Mode.EXCLUSIVE;
                yield "granted "
                        + acquire(id, request(words.get(0), mode), words.get(2)).token();
            }
            case "all" -> {
                LockRequest set = request(words.get(1), Mode.EXCLUSIVE);
                for (String name : words.subList(2, words.size())) {
                    set = set.and(name, Mode.EXCLUSIVE);
                }
                yield "granted" + (" " + acquire(id, set, words.get(0)).token()).repeat(words.size() - 1);
            }
            case "hold" ->
                "granted "
                        + acquire(id, request(words.get(0), Mode.EXCLUSIVE).maxHold(millis(words.get(1))), "-1")
                                .token();
            case "permit" -> {
                Request<Permit> request = client.semaphore(words.get(0), Integer.parseInt(words.get(1)))
                        .weight(Integer.parseInt(words.get(2)))
                        .outageGrace(grace);
                Permit permit = acquire(id, request, words.get(3));
                yield "granted " + permit.token() + " " + permit.slot();
            }
            case "valid" ->
                "valid " + Objects.requireNonNull(holds.get(id)).validFor().toMillis();
            // The signal is delivered on another thread, so give it a moment to arrive.
            case "signal" -> "signal " + Objects.requireNonNull(signals.get(id)).await(20, TimeUnit.MILLISECONDS);
            case "confirm" -> {
                Objects.requireNonNull(holds.get(id)).confirm();
                yield "confirmed";
            }
            case "grace" -> {
                grace = millis(words.get(0));
                yield "set";
            }
            case "transfer" ->
                "ticket " + ((Guard) Objects.requireNonNull(holds.get(id))).transfer(millis(words.get(0)));
            case "claim" -> {
                String ticket = new String(HexFormat.of().parseHex(words.get(0)), UTF_8);
                yield "granted "
                        + acquire(id, client.requestClaim(ticket).outageGrace(grace), "-1")
                                .token();
            }
            case "ticket" -> {
                Guard guard = acquire(
                        id, client.request(words.get(0)).ticket(words.get(2)).outageGrace(grace), words.get(1));
                yield "granted " + guard.token() + " " + guard.isClaimed();
            }
            case "events" -> RECORDER.answer();
            case "cancel" -> "cancelled " + client.cancelTicket(words.get(0));
            case "enter" -> enter(id, words);
            case "late" -> late(words.get(0), Integer.parseInt(words.get(1)));
            case "throw" -> fail(words.get(0));
            case "release" -> release(id);
            case "finish" -> finish(id);
            case "once" -> once(job(words));
            case "job" -> {
                Job job = job(words).retryAfterFailure();
                yield runSection(id, work -> job.runOnce(work::run));
            }
            case "use" ->
                use(words.get(0), Integer.parseInt(words.get(1)), words.get(2).equals("token"));
            case "last" -> last(words.get(0), Integer.parseInt(words.get(1)));
            case "block" -> block(id, words.get(0), millis(words.get(1)));
            case "watch" -> watch(words.get(0), words.get(1).equals("exact"));
            case "state" -> "state " + client.state().name().toLowerCase(Locale.ROOT) + " " + losses.get();
            case "close" -> {
                client.close();
                yield "closed";
            }
            default -> throw new IllegalArgumentException("unknown command " + command);
        };
    }

    private <T extends Hold> T acquire(String id, Request<T> request, String timeoutMs) throws InterruptedException {
        T hold = timeoutMs.equals("-1") ? request.acquire() : request.acquire(millis(timeoutMs));
        keep(id, hold);
        return hold;
    }

    private LockRequest request(String name, Mode mode) {
        return client.request(name, mode).outageGrace(grace);
    }

    private Job job(List<String> words) {
        return client.job(words.get(0), millis(words.get(1)), Duration.ZERO).outageGrace(grace);
    }

    private void keep(String id, Hold hold) {
        CountDownLatch signal = new CountDownLatch(1);
        hold.lost().thenRun(signal::countDown);
        signals.put(id, signal);
        holds.put(id, hold);
    }

    private String enter(String id, List<String> words) throws InterruptedException {
        LockRequest plain = request(words.get(0), words.get(1).equals("shared") ? Mode.SHARED : Mode.EXCLUSIVE);
        LockRequest request = words.size() > 3 ? plain.maxHold(millis(words.get(3))) : plain;
        return runSection(id, work -> {
            if (words.get(2).equals("-1")) {
                request.use(work);
            } else {
                request.use(millis(words.get(2)), work);
            }
        });
    }

    /** A library call that runs work as a critical section. */
    private interface SectionRunner {
        void run(Request.Work<Guard, InterruptedException> work) throws InterruptedException;
    }

    /** Returns the answer to the command that ends the critical section, or "skipped" if the work does not run. */
    private String runSection(String id, SectionRunner runner) throws InterruptedException {
        String[] answer = {"skipped"};
        Request.Work<Guard, InterruptedException> work = guard -> {
            BlockingQueue<String> commands = new LinkedBlockingQueue<>();
            keep(id, guard);
            sectionCommands.put(id, commands);
            respond(id, "granted " + guard.token());
            String command = commands.take();
            for (; command.equals("nest"); command = commands.take()) {
                long[] token = {0};
                request(guard.name(), Mode.EXCLUSIVE).use(inner -> token[0] = inner.token());
                respond(id, "nested " + token[0]);
            }
            answer[0] = command.equals("finish") ? "finished" : "released";
        };
        try {
            runner.run(work);
        } catch (LockLostException e) {
            if (!answer[0].equals("released")) {
                throw e;
            }
            System.err.println(e.getMessage());
        } finally {
            sectionCommands.remove(id);
            holds.remove(id);
            signals.remove(id);
        }
        return answer[0];
    }

    private String late(String name, int count) throws InterruptedException {
        List<Guard> guards = new ArrayList<>();
        for (int i = 0; i < count; i++) {
            request(name, Mode.EXCLUSIVE).use(guards::add);
        }
        StringBuilder answer = new StringBuilder("used " + guards.get(count - 2).token() + " "
                + guards.get(count - 1).token());
        request(name, Mode.EXCLUSIVE).use(guard -> answer.append(' ').append(guard.token()));
        return answer.toString();
    }

    private String fail(String name) throws InterruptedException {
        try {
            request(name, Mode.EXCLUSIVE).use(guard -> {
                throw new IOException("the block fails");
            });
            return "error the exception did not leave the block";
        } catch (IOException e) {
            return "thrown";
        }
    }

    private String finish(String id) {
        Hold hold = holds.remove(id);
        signals.remove(id);
        if (hold instanceof Guard guard) {
            guard.close();
        } else if (hold instanceof Permit permit) {
            permit.close();
        }
        return "finished";
    }

    private String release(String id) {
        try {
            finish(id);
        } catch (LockLostException e) {
            System.err.println(e.getMessage());
        }
        return "released";
    }

    private static String once(Job job) throws InterruptedException {
        AtomicInteger starts = new AtomicInteger();
        try {
            job.runOnce(guard -> starts.incrementAndGet());
        } catch (LockLostException e) {
            if (starts.get() == 0) {
                throw e;
            }
        }
        return starts.get() == 0 ? "skipped" : "started " + job.start().toEpochMilli();
    }

    private String use(String name, int count, boolean readsToken) throws InterruptedException {
        StringBuilder answer = new StringBuilder("used");
        Request.Work<Guard, RuntimeException> work = guard -> answer.append(readsToken ? " " + guard.token() : "");
        for (int i = 0; i < count; i++) {
            if (grace.isZero()) {
                try (Guard guard = client.acquire(name)) {
                    work.run(guard);
                }
            } else {
                request(name, Mode.EXCLUSIVE).use(work);
            }
        }
        return answer.toString();
    }

    /** Java cannot signal its own process, so a waiting shell sends the signal as soon as its input is closed. */
    private String last(String name, int count) throws InterruptedException, IOException {
        Process killer = new ProcessBuilder(
                        "sh",
                        "-c",
                        "read -r _; kill -9 " + ProcessHandle.current().pid())
                .start();
        use(name, count, false);
        killer.getOutputStream().close();
        return "error the process lives, and the shell ended with " + killer.waitFor();
    }

    private String block(String id, String name, Duration stop) throws InterruptedException {
        try (Guard guard = request(name, Mode.EXCLUSIVE).acquire()) {
            respond(id, "entered");
            guard.lost().toCompletableFuture().join();
            Thread.sleep(stop);
            respond(id, "left");
        }
        return "error the close did not report the loss";
    }

    private String watch(String name, boolean isExact) throws InterruptedException {
        try (Watch watch = isExact ? client.watch(name) : client.watchPrefix(name)) {
            watch.next();
            StringBuilder answer = new StringBuilder("watching");
            watch.locks().values().stream()
                    .filter(lock -> !lock.holders().isEmpty())
                    .forEach(lock -> answer.append(' ').append(lock.name()));
            return answer.toString();
        }
    }

    private static Duration millis(String text) {
        return Duration.ofMillis(Long.parseLong(text));
    }
}
