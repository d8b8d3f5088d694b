package org.example.plumeria.wire;

import java.io.IOException;
import java.net.Socket;
import java.util.List;
import java.util.function.Supplier;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;

/** The source of a context for each connection, and the name of the cluster. */
public record Tls(Supplier<SSLContext> contexts, String cluster) {
    SSLSocket secure(Socket socket, int port) throws IOException {
        // A member's certificate names its role, not its host.
        String name = "member." + cluster;
        SSLSocket secured = (SSLSocket) contexts.get().getSocketFactory().createSocket(socket, name, port, true);
        SSLParameters parameters = secured.getSSLParameters();
        parameters.setProtocols(new String[] {"TLSv1.3"});
        parameters.setServerNames(List.of(new SNIHostName(name)));
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        secured.setSSLParameters(parameters);
        secured.startHandshake();
        return secured;
    }
}
