package org.example.plumeria.wire;

import java.io.IOException;
import javax.net.ssl.SSLException;

/** Remedies for errors caused by a misconfigured load balancer. */
public final class Balancer {
    static final String MEMBER_PORT_HINT = "use a member's port (usually 7101, not the metrics port 7111), "
            + "or a load balancer that forwards TCP rather than HTTP to port 7121";
    static final String NO_TLS_TERMINATION_HINT = "if you use a load balancer, configure it not to terminate TLS";
    static final String PASS_THROUGH_HINT = "if you use a load balancer, configure it to pass TCP through";
    private static final String WRONG_CA_HINT =
            "check that the client has this cluster's CA, and that load balancers do not terminate TLS";
    private static final String DISABLE_PROXY_HINT = "if you use a load balancer, disable the PROXY protocol on it";
    private static final String FORWARDING_PORT_HINT =
            "check that the primary is running, or point your load balancer or tunnel at port 7121 (forward-listen)";

    private Balancer() {}

    /** Adds a remedy to the answers of a failed search, if its only address reported a primary that it cannot reach. */
    public static String withOwnPortRemedy(String answers) {
        boolean hasOneHint = answers.split("not the primary \\(ask ", -1).length == 2;
        return hasOneHint && answers.split("; ", -1).length <= 2 ? answers + "; " + FORWARDING_PORT_HINT : answers;
    }

    /** Adds a remedy to a handshake failure. The JDK has no exception types for these causes. */
    static SSLException explain(SSLException failure) {
        String text = String.valueOf(failure.getMessage());
        if (failure.getCause() instanceof IOException || text.contains("validity check failed")) {
            return failure;
        }
        String remedy = NO_TLS_TERMINATION_HINT;
        if (text.contains("decode_error")) {
            // The member received other bytes ahead of the client's.
            remedy = DISABLE_PROXY_HINT;
        } else if (text.contains("nrecognized SSL message") || text.contains("plaintext connection")) {
            remedy = MEMBER_PORT_HINT;
        } else if (text.contains("PKIX path")) {
            remedy = WRONG_CA_HINT;
        }
        return new SSLException(text + "; " + remedy, failure.getCause());
    }
}
