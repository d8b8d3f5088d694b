package org.example.plumeria.wire;

import java.io.IOException;
import java.net.IDN;
import java.net.Socket;
import java.security.cert.CertificateParsingException;
import java.security.cert.X509Certificate;
import java.util.Collection;
import java.util.List;
import java.util.function.Supplier;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLPeerUnverifiedException;
import javax.net.ssl.SSLSocket;

/** The supplier of an SSL context for each connection, and the cluster name. */
public record Tls(Supplier<SSLContext> contexts, String cluster) {
    /** The type code for a DNS name in a certificate's subject alternative names (RFC 5280). */
    private static final Integer DNS_NAME = 2;

    /** Rejects a name that cannot appear in a certificate. */
    public Tls {
        if (!cluster.matches("[\\p{L}\\p{N}_-]{1,63}(\\.[\\p{L}\\p{N}_-]{1,63})*")
                || cluster.matches("(.*\\.)?-.*|.*-(\\..*)?")) {
            throw new IllegalArgumentException(
                    "tlsCluster (LOCK_TLS_CLUSTER) must be a DNS name, not " + Secrets.quoted(cluster));
        }
        cluster = IDN.toASCII(cluster);
    }

    SSLSocket secure(Socket socket, int port, MemberSet wanted) throws IOException {
        // A member's certificate identifies its role, not its host.
        String name = "member." + cluster;
        SSLSocket secured = (SSLSocket) contexts.get().getSocketFactory().createSocket(socket, name, port, true);
        SSLParameters parameters = secured.getSSLParameters();
        parameters.setProtocols(new String[] {"TLSv1.3"});
        // Members prefer these groups, so the JDK's default key shares would cost a round trip. The JDK skips unknown
        // group names.
        parameters.setNamedGroups(new String[] {"X25519MLKEM768", "secp384r1"});
        parameters.setApplicationProtocols(wanted.protocols());
        // Members allow underscores, but the JDK's host name check does not.
        boolean isHostName = !name.contains("_");
        if (isHostName) {
            parameters.setServerNames(List.of(new SNIHostName(name)));
            parameters.setEndpointIdentificationAlgorithm("HTTPS");
        }
        secured.setSSLParameters(parameters);
        try {
            secured.startHandshake();
        } catch (SSLException e) {
            // The JDK has no exception types for TLS alerts.
            if (String.valueOf(e.getMessage()).contains("no_application_protocol")) {
                throw new IOException("the member declined the spare connection", e);
            }
            throw Balancer.explain(e);
        }
        if (!isHostName && !hasName((X509Certificate) secured.getSession().getPeerCertificates()[0], name)) {
            throw new SSLPeerUnverifiedException(
                    "the server's certificate is not valid for " + name + "; check tlsCluster (LOCK_TLS_CLUSTER)");
        }
        return secured;
    }

    private static boolean hasName(X509Certificate certificate, String name) {
        try {
            Collection<List<?>> names = certificate.getSubjectAlternativeNames();
            return names != null
                    && names.stream()
                            .anyMatch(entry ->
                                    DNS_NAME.equals(entry.get(0)) && name.equalsIgnoreCase((String) entry.get(1)));
        } catch (CertificateParsingException e) {
            return false;
        }
    }
}
