package org.example.plumeria;

import static org.example.plumeria.Support.inThread;

import java.io.DataInputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BiFunction;
import java.util.function.IntConsumer;

/** Forwards one connection to a member, and records the client's calls. */
@SuppressWarnings("FutureReturnValueIgnored") // The threads end with their sockets.
final class Relay implements AutoCloseable {
    // Call numbers in the protocol.
    static final int SUBMIT = 1;
    static final int READ_LOCKS = 15;
    static final int FETCH_CHANGES = 16;
    static final int BEGIN_RUN = 28;
    static final int END_RUN = 29;
    static final int IS_IN_USE = 39;
    static final int FETCH_MAIL = 40;

    // Length of the fixed part of a welcome, and offset of the id in a call's body.
    private static final int WELCOME_BYTES = 37;
    private static final int ID_OFFSET = 22;

    private final FakeMember front = new FakeMember();
    private final Socket member;
    private final List<Integer> calls = new CopyOnWriteArrayList<>();

    final String address = front.address;
    /** Receives each call's number before the member does. */
    volatile IntConsumer onCall = call -> {};
    /** Receives a call's number and the member's answer, and returns the answer that the client will see. */
    volatile BiFunction<Integer, byte[], byte[]> onAnswer = (call, answer) -> answer;

    Relay(String endpoint) throws IOException {
        int colon = endpoint.lastIndexOf(':');
        member = new Socket(endpoint.substring(0, colon), Integer.parseInt(endpoint.substring(colon + 1)));
        member.setTcpNoDelay(true);
        inThread(() -> {
            Socket client = front.accept();
            client.setTcpNoDelay(true);
            member.getOutputStream().write(client.getInputStream().readNBytes(FakeMember.HELLO_BYTES));
            inThread(() -> passAnswers(client.getOutputStream()));
            DataInputStream frames = new DataInputStream(client.getInputStream());
            while (true) {
                passFrame(frames.readNBytes(frames.readInt()));
            }
        });
    }

    int count(int call) {
        return Collections.frequency(calls, call);
    }

    private Void passAnswers(OutputStream client) throws IOException {
        ByteBuffer welcome = ByteBuffer.wrap(member.getInputStream().readNBytes(WELCOME_BYTES));
        client.write(welcome.array());
        int furtherBytes = welcome.order(ByteOrder.LITTLE_ENDIAN).getShort(WELCOME_BYTES - Short.BYTES);
        client.write(member.getInputStream().readNBytes(furtherBytes));
        DataInputStream frames = new DataInputStream(member.getInputStream());
        while (true) {
            passAnswer(frames.readNBytes(frames.readInt()), client);
        }
    }

    private void passAnswer(byte[] body, OutputStream client) throws IOException {
        // The id is followed by a byte that is 0 for an answer, and then by the call number.
        int endOfId = endOfNumber(body, 0);
        int start = Math.min(endOfId + 3, body.length);
        byte[] answer = Arrays.copyOfRange(body, start, body.length);
        if (body[endOfId + 1] == 0) {
            answer = onAnswer.apply((int) body[endOfId + 2], answer);
        }
        int length = start + answer.length;
        ByteBuffer frame = ByteBuffer.allocate(Integer.BYTES + length);
        client.write(frame.putInt(length).put(body, 0, start).put(answer).array());
    }

    /** Returns the index of the last byte of a varint. */
    private static int endOfNumber(byte[] bytes, int start) {
        int end = start;
        while (bytes[end] < 0) {
            end++;
        }
        return end;
    }

    private void passFrame(byte[] body) throws IOException {
        boolean isCancel = body[0] == 1;
        if (!isCancel) {
            int call = body[endOfNumber(body, ID_OFFSET) + 1];
            calls.add(call);
            onCall.accept(call);
        }
        ByteBuffer frame = ByteBuffer.allocate(Integer.BYTES + body.length);
        member.getOutputStream().write(frame.putInt(body.length).put(body).array());
    }

    @Override
    public void close() throws IOException {
        front.close();
        member.close();
    }
}
