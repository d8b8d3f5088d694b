package org.example.plumeria;

import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Thrown when a quota or cluster limit is reached. This says nothing about whether another client holds the lock. */
public final class LimitException extends RefusedException {
    private static final long serialVersionUID = 1;

    private static final String LOCKS_REMEDY = "release some locks, or retry later";
    private static final String QUOTA_REMEDY =
            "reduce its usage (see 'lockctl usage'), or raise the quota in the access rules";

    /** A pattern, its replacement and a remedy. Members hash these replies, so they cannot reword them. */
    private static final String[][] REPLIES = {
        {"the quota (\\S+ = \\d+) of this client is used up", "this client has used up its quota ($1)", QUOTA_REMEDY},
        {
            "the quota (\\S+ = \\d+) of the client (.+?) is used up",
            "the client '$2' has used up its quota ($1)",
            QUOTA_REMEDY
        },
        {
            "(?:^|busy: )at most (\\d+) sessions",
            "the cluster allows at most $1 sessions",
            "close unused clients (see 'lockctl usage'), or retry later"
        },
        {"^([^:]+?) of ([^:]+): at most (\\d+)$", "too many $1 in $2 (the maximum is $3)", LOCKS_REMEDY},
        {"^([^:]+): at most (\\d+)$", "too many $1 (the maximum is $2)", LOCKS_REMEDY}
    };

    /**
     * Creates the exception, for example to throw from a mock.
     *
     * @param name the lock name
     * @param reason the limit
     */
    public LimitException(String name, String reason) {
        super(name, explain(reason));
    }

    /** Rewords the lock table's replies about limits, and adds a remedy. Any other text is returned as it is. */
    static String explain(String reason) {
        for (String[] reply : REPLIES) {
            Matcher matcher = Pattern.compile(reply[0]).matcher(String.valueOf(reason));
            if (matcher.find()) {
                return matcher.replaceAll(reply[1]) + "; " + reply[2];
            }
        }
        return reason;
    }
}
