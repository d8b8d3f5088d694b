package org.example.plumeria;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.UnsupportedAddressTypeException;
import java.util.Arrays;
import java.util.List;
import java.util.function.Function;
import org.example.plumeria.wire.Connection;
import org.example.plumeria.wire.Endpoint;
import org.example.plumeria.wire.MemberSet;
import org.example.plumeria.wire.Tls;
import org.jspecify.annotations.Nullable;

/** Opens one connection outside a step. Any thread may cancel it. */
final class Dial {
    private interface Exchange {
        void run() throws IOException;
    }

    final Endpoint endpoint;
    /** The members that are allowed to answer. Only set when dialling a spare connection. */
    final MemberSet wanted;

    /** Whether the dial is waiting for a DNS lookup, which the JDK can neither time out nor cancel. */
    volatile boolean isResolving;

    /** Returns the frames that follow the hello. */
    volatile Function<Connection, byte[]> earlyFrames = _ -> new byte[0];

    private volatile @Nullable Connection opening;
    private volatile boolean isCancelled;

    Dial(Endpoint endpoint, MemberSet wanted) {
        this.endpoint = endpoint;
        this.wanted = wanted;
    }

    /**
     * Tries each address of a host name. On the last one, it waits longer for the welcome so as to keep its place in
     * the queue.
     */
    Connection run(@Nullable Tls tls, long timeout, long welcomeTimeout) throws IOException {
        isResolving = true;
        List<? extends SocketAddress> addresses = endpoint.isUnix()
                ? List.of(UnixDomainSocketAddress.of(endpoint.host()))
                : Arrays.stream(InetAddress.getAllByName(endpoint.host()))
                        .map(host -> new InetSocketAddress(host, endpoint.port()))
                        .toList();
        isResolving = false;
        IOException failure = Route.silenceError();
        for (SocketAddress address : addresses) {
            try {
                Connection connection = new Connection(endpoint, address);
                opening = connection;
                if (isCancelled) {
                    cancel();
                }
                exchangeWithin(connection, timeout, connection::connect);
                boolean isLast = address.equals(addresses.getLast());
                exchangeWithin(
                        connection,
                        isLast ? welcomeTimeout : timeout,
                        () -> connection.greet(tls, wanted, earlyFrames));
                return connection;
            } catch (IOException e) {
                failure = e;
            } catch (UnsupportedAddressTypeException e) {
                failure = new IOException("this JVM cannot connect to " + address, e);
            }
        }
        throw failure;
    }

    /** Closes the socket, even if the dial has just succeeded. Never blocks. */
    void cancel() {
        isCancelled = true;
        Connection connection = opening;
        if (connection != null) {
            connection.close(Route.silenceError());
        }
    }

    /** Closes the connection if the exchange takes too long or fails. */
    private static void exchangeWithin(Connection connection, long timeout, Exchange exchange) throws IOException {
        Timer deadline = Timer.after(timeout, () -> connection.close(Route.silenceError()));
        try {
            exchange.run();
        } catch (IOException e) {
            throw connection.close(e);
        } finally {
            deadline.cancel();
        }
    }
}
