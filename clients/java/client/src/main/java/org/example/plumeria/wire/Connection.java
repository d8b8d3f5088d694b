package org.example.plumeria.wire;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.EOFException;
import java.io.FilterInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.InetSocketAddress;
import java.net.ProtocolException;
import java.net.SocketAddress;
import java.net.StandardProtocolFamily;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.Channels;
import java.nio.channels.SocketChannel;
import java.util.Arrays;
import java.util.Objects;
import java.util.UUID;
import java.util.function.Function;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLSocket;
import org.jspecify.annotations.Nullable;

/**
 * A connection to one member. One thread may read while another writes. No method has a timeout, so a timer calls
 * {@link #close} instead. An interrupt closes the socket, so only the client's own threads may read and write.
 */
public final class Connection {
    /** The cluster id in the welcome from a member that does not belong to a cluster yet. */
    public static final UUID NO_CLUSTER = new UUID(0, 0);

    private static final byte[] MAGIC_AND_VERSION = "PLUMERIA\1\0".getBytes(US_ASCII);
    private static final int HELLO_BYTES = 51;
    private static final int WANTED_OFFSET = 35;
    private static final int WELCOME_BYTES = 37;
    /** The oldest wire revision that supports all of this client's calls. */
    private static final int REVISION_MIN = 11;

    private static final int BODY_MAX_BYTES = 4 << 20;

    public final Endpoint endpoint;

    private final SocketAddress address;
    private final SocketChannel channel;
    private DataInputStream in = new DataInputStream(InputStream.nullInputStream());
    private OutputStream out = OutputStream.nullOutputStream();
    private UUID cluster = NO_CLUSTER;
    private long member;
    private boolean allowsSpares;
    private long lastId;
    /** A response that has been read, but not taken. */
    private volatile @Nullable Decoder bufferedResponse;
    /** The value of {@code System.nanoTime} when bytes last arrived. */
    private volatile long lastReceivedAt = System.nanoTime();

    private volatile @Nullable IOException closeCause;

    /** Creates a socket without connecting it. */
    public Connection(Endpoint endpoint, SocketAddress address) throws IOException {
        this.endpoint = endpoint;
        this.address = address;
        channel = endpoint.isUnix() ? SocketChannel.open(StandardProtocolFamily.UNIX) : SocketChannel.open();
    }

    public Connection connect() throws IOException {
        channel.connect(address);
        return this;
    }

    public boolean isOpen() {
        return channel.isOpen();
    }

    /** Exchanges the hello and the welcome. The frames that {@code early} returns are written with the hello. */
    public void greet(@Nullable Tls tls, MemberSet wanted, Function<Connection, byte[]> early) throws IOException {
        InputStream input = Channels.newInputStream(channel);
        out = Channels.newOutputStream(channel);
        if (address instanceof InetSocketAddress) {
            channel.setOption(StandardSocketOptions.TCP_NODELAY, true);
        }
        if (tls != null) {
            if (endpoint.isUnix()) {
                throw new SSLException(
                        "the Java client does not support TLS over Unix sockets; use a HOST:PORT address");
            }
            SSLSocket secured = tls.secure(channel.socket(), endpoint.port(), wanted);
            input = secured.getInputStream();
            out = secured.getOutputStream();
        }
        in = new DataInputStream(new BufferedInputStream(new TimedInput(input)));
        byte[] frames = early.apply(this);
        ByteBuffer hello = ByteBuffer.allocate(HELLO_BYTES + frames.length).order(ByteOrder.LITTLE_ENDIAN);
        write(hello.put(MAGIC_AND_VERSION)
                .put((byte) 2)
                .putLong(WANTED_OFFSET, wanted.bits())
                .put(HELLO_BYTES, frames)
                .array());
        readWelcome(tls != null);
    }

    private void readWelcome(boolean hasTls) throws IOException {
        byte[] start = in.readNBytes(WELCOME_BYTES);
        if (start.length >= 2 && start[0] == 0x15 && start[1] == 3) {
            if (hasTls) {
                throw new SSLException("the member received unencrypted data; " + Balancer.NO_TLS_TERMINATION_HINT);
            }
            throw new SSLException("the member accepts only TLS, but this client has no certificate; "
                    + "set LOCK_CREDENTIALS, or LOCK_TLS_CERT, LOCK_TLS_KEY and LOCK_TLS_CA");
        }
        if (start.length < WELCOME_BYTES
                || !Arrays.equals(start, 0, MAGIC_AND_VERSION.length, MAGIC_AND_VERSION, 0, MAGIC_AND_VERSION.length)) {
            throw new ProtocolException("the server does not speak Plumeria's protocol; "
                    + (start.length == 0 ? Balancer.PASS_THROUGH_HINT : Balancer.MEMBER_PORT_HINT));
        }
        ByteBuffer welcome = ByteBuffer.wrap(start).order(ByteOrder.LITTLE_ENDIAN);
        byte[] rest = in.readNBytes(Short.toUnsignedInt(welcome.getShort(35)));
        if (welcome.get(10) != 0) {
            throw new ProtocolException(new String(rest, UTF_8));
        }
        int revision = 0;
        if (rest.length >= Integer.BYTES) {
            revision = ByteBuffer.wrap(rest).order(ByteOrder.LITTLE_ENDIAN).getInt();
        }
        if (revision < REVISION_MIN) {
            throw new ProtocolException(
                    "the member runs a version older than 0.2.0; upgrade the members before their clients");
        }
        allowsSpares = rest.length > Integer.BYTES && rest[Integer.BYTES] == 1;
        cluster = new UUID(welcome.getLong(19), welcome.getLong(11));
        member = welcome.getLong(27);
    }

    /** Whether the welcome allows spare connections at the forwarding port. */
    public boolean allowsSpares() {
        return allowsSpares;
    }

    /** Time since the member last sent anything, even a partial frame, in ns. */
    public long quietTime() {
        return System.nanoTime() - lastReceivedAt;
    }

    public UUID cluster() {
        return cluster;
    }

    public long member() {
        return member;
    }

    /** Returns the id for the next call. This method is not thread-safe. */
    public long nextId() {
        return ++lastId;
    }

    public boolean isLatestCall(long id) {
        return id == lastId;
    }

    /** Makes a call and waits for its answer. */
    public <T> T ask(Call<T> call) throws IOException {
        long id = nextId();
        write(call.frame(id));
        return awaitAnswer(call, id);
    }

    /**
     * Waits for a call's answer, skipping responses to earlier calls that were cancelled too late or are not needed.
     */
    public <T> T awaitAnswer(Call<T> call, long id) throws IOException {
        while (true) {
            awaitResponse();
            Decoder response = takeResponse();
            if (response.number() == id) {
                return call.answer(response);
            }
        }
    }

    public void write(byte[] frames) throws IOException {
        out.write(frames);
    }

    /**
     * Waits until a response is available. Only closing the connection can stop a read, so the reader of a link that
     * has ended may still be blocked here. It then leaves the response for the connection's next user.
     */
    public synchronized void awaitResponse() throws IOException {
        if (bufferedResponse == null) {
            int length = in.readInt();
            Decoder.require(length >= 0 && length <= BODY_MAX_BYTES, "a frame is too large");
            byte[] body = new byte[length];
            in.readFully(body);
            bufferedResponse = new Decoder(body);
        }
    }

    /** Takes the response without blocking. Call it after {@link #awaitResponse}. */
    public Decoder takeResponse() {
        Decoder response = Objects.requireNonNull(bufferedResponse);
        bufferedResponse = null;
        return response;
    }

    /** Aborts all reads and writes without blocking. Returns the reason given to the first call. */
    public IOException close(IOException because) {
        IOException first = closeCause;
        if (first == null) {
            first = because instanceof EOFException ? new EOFException("the server closed the connection") : because;
            closeCause = first;
        }
        try {
            channel.close();
        } catch (IOException e) {
            first.addSuppressed(e);
        }
        return first;
    }

    /** Records when bytes arrive. The buffer that wraps it only uses array reads. */
    private final class TimedInput extends FilterInputStream {
        TimedInput(InputStream input) {
            super(input);
        }

        @Override
        public int read(byte[] bytes, int offset, int length) throws IOException {
            int count = super.read(bytes, offset, length);
            lastReceivedAt = System.nanoTime();
            return count;
        }
    }
}
