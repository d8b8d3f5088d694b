package org.example.plumeria;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static org.example.plumeria.Support.DEADLINE;
import static org.example.plumeria.Support.get;
import static org.example.plumeria.Support.inThread;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;

/** An address at which a test plays the role of a member. */
final class FakeMember implements AutoCloseable {
    static final int HELLO_BYTES = 51;

    private final ServerSocket listener = new ServerSocket(0, 8, InetAddress.getAllByName("127.0.0.1")[0]);
    private final List<Socket> sockets = new CopyOnWriteArrayList<>();

    final String address = "127.0.0.1:" + listener.getLocalPort();

    FakeMember() throws IOException {
        listener.setSoTimeout((int) DEADLINE.toMillis());
    }

    Socket accept() throws IOException {
        Socket socket = listener.accept();
        socket.setSoTimeout((int) DEADLINE.toMillis());
        sockets.add(socket);
        return socket;
    }

    /** Answers the next dial as a member of cluster 1. Any extra bytes are sent after the revision. */
    Socket welcome(long member, int revision, byte... further) throws IOException {
        Socket socket = accept();
        socket.getInputStream().readNBytes(HELLO_BYTES);
        ByteBuffer welcome = ByteBuffer.allocate(41 + further.length).order(ByteOrder.LITTLE_ENDIAN);
        welcome.put("PLUMERIA\1\0\0".getBytes(US_ASCII)).putLong(1).putLong(0).putLong(member);
        welcome.putShort((short) (Integer.BYTES + further.length))
                .putInt(revision)
                .put(further);
        socket.getOutputStream().write(welcome.array());
        return socket;
    }

    /** Returns a connection that seems to lead to this member through this address. */
    Connection connection(long member, Endpoint endpoint, byte... afterRevision) throws Exception {
        Future<Socket> welcomed = inThread(() -> welcome(member, 11, afterRevision));
        Connection connection = new Connection(endpoint, listener.getLocalSocketAddress());
        connection.connect().greet(null, MemberSet.ANY, _ -> new byte[0]);
        get(welcomed);
        return connection;
    }

    /** The member's end of the latest connection. */
    Socket latest() {
        return sockets.getLast();
    }

    @Override
    public void close() throws IOException {
        listener.close();
        for (Socket socket : sockets) {
            socket.close();
        }
    }
}
