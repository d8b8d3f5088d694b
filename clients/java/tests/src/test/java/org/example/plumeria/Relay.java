package org.example.plumeria;

import static org.example.plumeria.Support.inThread;

import java.io.DataInputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.IntConsumer;

/** Passes one connection on to a member, and records the client's calls. */
@SuppressWarnings("FutureReturnValueIgnored") // The threads end with their sockets.
final class Relay implements AutoCloseable {
    // Numbers of calls.
    static final int SUBMIT = 1;
    static final int FETCH_NOTICES = 26;
    static final int BEGIN_RUN = 28;
    static final int END_RUN = 29;
    static final int IS_IN_USE = 39;
    static final int FETCH_MAIL = 40;

    // Positions of the revision in a welcome, and of the id in the body of a call.
    private static final int REVISION_OFFSET = 37;
    private static final int ID_OFFSET = 22;

    private final FakeMember front = new FakeMember();
    private final Socket member;
    private final List<Integer> calls = new CopyOnWriteArrayList<>();

    final String address = front.address;
    /** Gets the number of each call before the member does. */
    volatile IntConsumer onCall = call -> {};

    /** The client sees this wire revision in place of the member's. */
    Relay(String endpoint, int revision) throws IOException {
        int colon = endpoint.lastIndexOf(':');
        member = new Socket(endpoint.substring(0, colon), Integer.parseInt(endpoint.substring(colon + 1)));
        member.setTcpNoDelay(true);
        inThread(() -> {
            Socket client = front.accept();
            client.setTcpNoDelay(true);
            member.getOutputStream().write(client.getInputStream().readNBytes(FakeMember.HELLO_BYTES));
            inThread(() -> passAnswers(client.getOutputStream(), revision));
            DataInputStream frames = new DataInputStream(client.getInputStream());
            while (true) {
                passFrame(frames.readNBytes(frames.readInt()));
            }
        });
    }

    int count(int call) {
        return Collections.frequency(calls, call);
    }

    private long passAnswers(OutputStream client, int revision) throws IOException {
        ByteBuffer welcome = ByteBuffer.wrap(member.getInputStream().readNBytes(REVISION_OFFSET + Integer.BYTES));
        welcome.order(ByteOrder.LITTLE_ENDIAN).putInt(REVISION_OFFSET, revision);
        client.write(welcome.array());
        return member.getInputStream().transferTo(client);
    }

    private void passFrame(byte[] body) throws IOException {
        boolean isCancel = body[0] == 1;
        if (!isCancel) {
            int endOfId = ID_OFFSET;
            while (body[endOfId] < 0) {
                endOfId++;
            }
            int call = body[endOfId + 1];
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
