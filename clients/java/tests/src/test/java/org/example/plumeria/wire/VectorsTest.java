package org.example.plumeria.wire;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.math.BigInteger;
import java.net.InetAddress;
import java.net.ProtocolException;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.FutureTask;
import org.example.plumeria.wire.Answers.Changes;
import org.example.plumeria.wire.Answers.Mail;
import org.example.plumeria.wire.Answers.Mark;
import org.example.plumeria.wire.Answers.Opened;
import org.example.plumeria.wire.Answers.Page;
import org.example.plumeria.wire.Answers.Party;
import org.example.plumeria.wire.Answers.Position;
import org.example.plumeria.wire.Answers.Question;
import org.example.plumeria.wire.Answers.Renewed;
import org.example.plumeria.wire.Answers.Row;
import org.example.plumeria.wire.Answers.Status;
import org.example.plumeria.wire.Answers.Written;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Tests against frames written by the Rust code. */
class VectorsTest {
    private static final int ROUNDS = "1".equals(System.getenv("PLUMERIA_LONG_TESTS")) ? 100_000 : 10_000;

    private static final long TOKEN = (1L << 53) - 1;
    private static final BigInteger NONCE = new BigInteger("338770000845734292516042252062085074415");
    private static final byte[] SECRET = HexFormat.of().parseHex("f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff");
    private static final Call.Write WRITE = new Call.Write(7, "a", TOKEN, 3);
    private static final Position POSITION = new Position(-1, 128);
    private static final Party HOLDER = new Party(7, "indexer", "höst", 70000, true, TOKEN, 1000, null);
    private static final Mark MARK = new Mark(
            1_800_000_000_000L, 1_800_003_600_000L, new Party(7, "indexer", "höst", 70000, true, TOKEN, 0, null));
    private static final Party WAITER = new Party(7, "indexer", "höst", 70000, false, 0, 1000, null);
    private static final Map<String, Call<?>> CALLS = Map.ofEntries(
            Map.entry("open_with", Call.open(NONCE, 15000, "indexer", "höst", 70000, 200)),
            Map.entry("attach", Call.attach(7, NONCE)),
            Map.entry("renew_waits", Call.renewWaits(7, 9, 128)),
            Map.entry("list_waits", Call.listWaits(7)),
            Map.entry("begin_run", Call.beginRun(WRITE, 1800000000000L, 1800003600000L, 1800000000123L, true)),
            Map.entry("end_run", Call.endRun(WRITE, Call.RunOutcome.SUCCEEDED, 1800003600000L)),
            Map.entry("end_run/failed", Call.endRun(WRITE, Call.RunOutcome.FAILED, 1800003600000L)),
            Map.entry("close", Call.close(7)),
            Map.entry("status", Call.status()),
            Map.entry("submit", submission()),
            Map.entry("transfer", alone(Command.transfer("a", TOKEN, SECRET, 600_000))),
            Map.entry("claim", alone(Command.claim("a", SECRET))),
            Map.entry("fetch_mail", Call.fetchMail(List.of(5L, 128L))),
            Map.entry(
                    "is_in_use",
                    Call.isInUse(7, List.of(new Command.Wanted("a", true), new Command.Wanted("b", false)))),
            Map.entry("publish", Call.publish(WRITE, "10.0.0.7:80")),
            Map.entry("set_mark", Call.setMark(WRITE, 1800000000000L, 1800003600000L, 1800000000123L, true)),
            Map.entry("read_locks", Call.readLocks("a", "a/1", 1000, true)),
            Map.entry("read_locks/first", Call.readLocks("", null, 1, false)),
            Map.entry("list", Call.listPermits("a", new Answers.PermitRow("a", Party.of(7, TOKEN, null), 2, null))),
            Map.entry("list/first", Call.listPermits("a", null)),
            Map.entry("fetch_changes", Call.fetchChanges("a", POSITION, 5000)));

    private final Map<String, byte[]> vectors = new TreeMap<>();

    private static Call<List<Outcome>> submission() {
        List<Call.Request> requests = new ArrayList<>();
        for (Command command : List.of(
                Command.acquire("orders/42", true),
                Command.cancel("a", 127),
                Command.release("a", TOKEN),
                Command.releaseAndRequeue("ö", TOKEN, false),
                // The client never sends a downgrade.
                new Command(out -> out.number(3).text("a").number(TOKEN)),
                Command.acquireAll(List.of(new Command.Wanted("a", true), new Command.Wanted("b", false))),
                Command.acquirePermit("a", 0xffff_ffffL, 2, true),
                Command.releasePermit("a", 127))) {
            requests.add(new Call.Request(128L + requests.size(), command));
        }
        return Call.submit(7, 126, requests);
    }

    private static Call<List<Outcome>> alone(Command command) {
        return Call.submit(7, 4, List.of(new Call.Request(5, command)));
    }

    @BeforeEach
    void read() throws IOException {
        List<String> lines = new ArrayList<>(Files.readAllLines(Path.of("../../../spec/vectors.txt")));
        lines.addAll(Files.readAllLines(Path.of("../../../spec/transfer-vectors.txt")));
        for (String line : lines) {
            if (!line.isEmpty() && !line.startsWith("#")) {
                vectors.put(
                        line.substring(0, line.indexOf(' ')),
                        HexFormat.of().parseHex(line.substring(line.indexOf(' ') + 1)));
            }
        }
    }

    private static Call<?> callOf(String vector) {
        return CALLS.get(vector.equals("dropped") ? "close" : vector.split("/", -1)[1]);
    }

    private static Object decode(Call<?> call, byte[] body) throws IOException {
        Decoder response = new Decoder(body);
        response.number();
        return call.answer(response);
    }

    private static byte[] body(byte[] frame) {
        return Arrays.copyOfRange(frame, 4, frame.length);
    }

    /** Each vector can only be used once, so that the test can tell which ones it missed. */
    private Object answer(String name) throws IOException {
        String vector = name.equals("dropped") ? name : "answer/" + name;
        return decode(callOf(vector), body(vectors.remove(vector)));
    }

    private void assertRefused(String name, Refusal.Kind kind, String text) {
        Refusal refusal = assertThrows(Refusal.class, () -> answer(name));
        assertEquals(List.of(kind, text), List.of(refusal.kind, refusal.text));
    }

    @Test
    void eachCallAndResponseMatchesItsTestVector() throws IOException {
        CALLS.forEach((name, call) -> assertArrayEquals(vectors.remove("call/" + name), call.frame(300), name));
        assertEquals(new Opened(7, 15000), answer("open_with"));
        assertEquals(List.of(true, false, true), List.of(answer("attach"), answer("attach/ended"), answer("close")));
        Notice forced = new Notice(Notice.Kind.FORCED, "a", 0, TOKEN, false, 0);
        assertRefused("close/not_primary", Refusal.Kind.NOT_PRIMARY, "10.0.0.2:7101");
        assertRefused("close/no_hint", Refusal.Kind.NOT_PRIMARY, "");
        assertRefused("close/view_changing", Refusal.Kind.VIEW_CHANGING, "");
        assertRefused("close/busy", Refusal.Kind.BUSY, "full");
        assertRefused("close/unknown", Refusal.Kind.UNKNOWN, "");
        assertRefused("close/session_gone", Refusal.Kind.SESSION_GONE, "");
        assertRefused("close/invalid", Refusal.Kind.INVALID, "wrong");
        assertRefused("close/denied", Refusal.Kind.DENIED, "no");
        assertRefused("dropped", Refusal.Kind.UNKNOWN, "too many calls");
        Map<Long, Answers.Member> members = Map.of(
                1L, new Answers.Member(new Endpoint("10.0.0.1", 7101), true, false),
                2L, new Answers.Member(new Endpoint("10.0.0.2", 7101), false, true));
        assertEquals(new Status(true, 5, 2, members), answer("status"));
        assertEquals(new Status(false, 0, 0, Map.of()), answer("status/no_view"));

        List<?> outcomes = (List<?>) answer("submit");
        Outcome granted = new Outcome(Outcome.Kind.GRANTED, TOKEN, true, 0, "", null);
        assertEquals(
                List.of(Outcome.Kind.values()),
                outcomes.stream()
                        .map(outcome -> ((Outcome) outcome).kind())
                        .distinct()
                        .toList());
        assertEquals(
                List.of(granted, outcomes.get(1), granted),
                List.of(
                        outcomes.get(0),
                        ((Outcome) outcomes.get(3)).requeued(),
                        ((Outcome) outcomes.get(4)).requeued()));
        assertEquals(new Outcome(Outcome.Kind.PERMIT_GRANTED, TOKEN, false, 130, "", null), outcomes.get(16));
        assertEquals(List.of(outcomes.get(2)), answer("transfer"));
        assertEquals(List.of(granted), answer("claim"));
        assertEquals(List.of(outcomes.get(8)), answer("claim/used"));
        assertEquals(
                List.of(
                        new Notice(Notice.Kind.REVOKE, "a", 0, TOKEN, false, 0),
                        new Notice(Notice.Kind.REVOKE, "a", 0, TOKEN, true, 0),
                        new Notice(Notice.Kind.GRANTED, "a", 127, TOKEN, true, 0),
                        forced,
                        new Notice(Notice.Kind.RECOVER, "", 0, 0, false, 0),
                        new Notice(Notice.Kind.PERMIT_GRANTED, "", 127, TOKEN, false, 130),
                        new Notice(Notice.Kind.PERMIT_FORCED, "a", 127, 0, false, 0)),
                ((Mail) answer("fetch_mail/notices")).notices().get(0));
        assertEquals(new Mail(List.of(List.of()), List.of()), answer("fetch_mail/lost"));
        assertEquals(new Mail(List.of(), List.of()), answer("fetch_mail/none"));
        Notice revoke = new Notice(Notice.Kind.REVOKE, "a", 0, TOKEN, false, 0);
        assertEquals(
                new Mail(List.of(List.of(revoke)), List.of(new Question(130, 7, "b", false))), answer("fetch_mail"));
        assertEquals(true, answer("is_in_use"));

        for (String call : List.of("publish", "set_mark")) {
            assertEquals(new Written(true, null, null), answer(call));
            assertEquals(new Written(false, null, null), answer(call + "/not_held"));
            assertEquals(new Written(true, "full", null), answer(call + "/limit"));
        }
        assertEquals(new Written(true, null, MARK), answer("set_mark/taken"));
        Row row = new Row("a/2", List.of(HOLDER.with(true, "10.0.0.7:80"), HOLDER), List.of(WAITER));
        assertEquals(new Page(200, List.of(row), true, POSITION), answer("read_locks"));
        assertEquals(new Page(200, List.of(), false, null), answer("read_locks/none"));
        Party user = new Party(7, HOLDER.client(), HOLDER.host(), HOLDER.pid(), false, TOKEN, 0, null);
        List<Answers.PermitRow> permits =
                List.of(new Answers.PermitRow("a", user, 2, 128L), new Answers.PermitRow("a", user, 2, null));
        assertEquals(new Answers.PermitsPage(permits, true), answer("list"));
        Party grant = Party.of(7, TOKEN, null);
        List<Party> parties =
                List.of(HOLDER, grant, Party.of(7, TOKEN, "10.0.0.7:80"), grant, grant, WAITER, Party.of(7, 0, null));
        List<Change> changes = new ArrayList<>();
        Arrays.stream(Change.Kind.values())
                .forEach(kind -> changes.add(new Change(201, "a", kind, parties.get(changes.size()))));
        assertEquals(new Changes(changes, POSITION), answer("fetch_changes"));
        assertEquals(new Changes(List.of(), null), answer("fetch_changes/lost"));

        assertEquals(new Renewed(null, List.of(), false, 0, false, -1L), answer("renew_waits"));
        assertEquals(Refusal.Kind.SESSION_GONE, ((Renewed) answer("renew_waits/ended")).refusal().kind);
        assertEquals(new Answers.SessionWaits(-1, 130, List.of(5L, 128L)), answer("list_waits"));
        assertEquals(Optional.of(new Written(true, null, null)), answer("begin_run"));
        assertEquals(Optional.of(new Written(true, null, MARK)), answer("begin_run/taken"));
        assertEquals(Optional.of(new Written(false, null, null)), answer("begin_run/not_held"));
        assertEquals(Optional.empty(), answer("begin_run/older_member"));
        assertEquals(true, answer("end_run"));
        assertEquals(Set.of(), vectors.keySet());
    }

    /** Set the {@code fuzz.seed} system property to get different inputs. */
    @Test
    void aDamagedFrameGivesAnAnswerOrAnIOException() {
        Random random = new Random(Long.getLong("fuzz.seed", 1));
        List<String> names = vectors.keySet().stream()
                .filter(name -> !name.startsWith("call/"))
                .toList();
        int refused = 0;
        for (int round = 0; round < ROUNDS; round++) {
            String name = names.get(random.nextInt(names.size()));
            byte[] body = body(vectors.get(name));
            for (int changes = 1 + random.nextInt(4); changes > 0; changes--) {
                body[random.nextInt(body.length)] = (byte) (random.nextBoolean() ? random.nextInt() : 0xff);
            }
            try {
                decode(
                        callOf(name),
                        random.nextInt(4) == 0 ? Arrays.copyOf(body, random.nextInt(2 * body.length)) : body);
            } catch (IOException e) {
                refused++;
            }
        }
        assertTrue(refused > ROUNDS / 10 && refused < ROUNDS, refused + " frames were refused");
    }

    @Test
    void aTruncatedFrameIsRejected() {
        vectors.forEach((name, frame) -> {
            for (int length = 4; name.startsWith("answer/") && length < frame.length; length++) {
                byte[] cut = body(Arrays.copyOf(frame, length));
                assertThrows(ProtocolException.class, () -> decode(callOf(name), cut), name);
            }
        });
    }

    @Test
    void aDamagedWelcomeOrLengthGivesAnAnswerOrAnIOException() throws Exception {
        Random random = new Random(Long.getLong("fuzz.seed", 1));
        ByteBuffer good = ByteBuffer.allocate(50).put("PLUMERIA\1\0".getBytes(StandardCharsets.US_ASCII));
        good.put(35, (byte) 4).put(37, (byte) 11).put(41, vectors.get("answer/close"));
        int answered = 0;
        try (ServerSocket server = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            for (int round = 0; round < 500; round++) {
                byte[] bytes = good.array().clone();
                bytes[random.nextInt(bytes.length)] = (byte) random.nextInt();
                FutureTask<Boolean> member = new FutureTask<>(() -> {
                    try (Socket socket = server.accept()) {
                        socket.getInputStream().readNBytes(51);
                        socket.getOutputStream().write(bytes);
                        return true;
                    }
                });
                new Thread(member).start();
                Connection connection = new Connection(new Endpoint("member", 1), server.getLocalSocketAddress());
                try {
                    connection.connect().greet(null, MemberSet.ANY, _ -> new byte[0]);
                    connection.awaitResponse();
                    connection.takeResponse().number();
                    answered++;
                    connection.close(new IOException("done"));
                } catch (IOException e) {
                    connection.close(e);
                }
                assertTrue(member.get());
            }
        }
        assertTrue(answered > 100 && answered < 450, answered + " were answered");
    }

    @Test
    void anyTextIsRefusedAsAnAddressOrKeepsItsMeaning() {
        Random random = new Random(1);
        List<String> parts = List.of("a", "1", "7101", "99999", ":", "::1", "[", "]", "unix:", "/", " ", ".", "é");
        int accepted = 0;
        for (int round = 0; round < ROUNDS / 2; round++) {
            StringBuilder text = new StringBuilder();
            random.ints(random.nextInt(6), 0, parts.size()).forEach(part -> text.append(parts.get(part)));
            Endpoint endpoint;
            try {
                endpoint = Endpoint.parse(text.toString());
            } catch (IllegalArgumentException e) {
                assertTrue(e.getMessage().contains("is not an address"), e::toString);
                continue;
            }
            assertEquals(endpoint, Endpoint.parse(endpoint.toString()));
            accepted++;
        }
        assertTrue(accepted > 100);
    }
}
