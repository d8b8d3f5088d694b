package org.example.plumeria.wire;

import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** The address of a member. With a port of -1, the host is the path of a Unix socket. */
public record Endpoint(String host, int port) {
    private static final Pattern TCP =
            Pattern.compile("(?:([\\p{L}\\p{N}._-]+)|\\[([\\p{Alnum}:.%]+)\\]):([0-9]{1,5})");
    private static final String UNIX = "unix:";

    /** Throws an {@link IllegalArgumentException} if the text is not an address. */
    public static Endpoint parse(String text) {
        return parse(text, text);
    }

    /** Parses an item of a list. A comma can be part of a password, so the item alone may look harmless. */
    public static Endpoint parse(String text, String list) {
        if (text.startsWith(UNIX) && text.length() > UNIX.length()) {
            return new Endpoint(text.substring(UNIX.length()), -1);
        }
        Matcher parts = TCP.matcher(text);
        if (!parts.matches() || Integer.parseInt(parts.group(3)) > 0xffff) {
            throw new IllegalArgumentException(Secrets.quoted(Secrets.canBeSecret(list) ? list : text)
                    + " is not an address; use HOST:PORT, [IPV6]:PORT or unix:PATH, with commas between addresses");
        }
        return new Endpoint(parts.group(parts.group(1) == null ? 2 : 1), Integer.parseInt(parts.group(3)));
    }

    /** Parses an address that a member has sent, which can be empty. */
    public static @Nullable Endpoint parseOrNull(String text) {
        try {
            return parse(text);
        } catch (IllegalArgumentException e) {
            return null;
        }
    }

    public boolean isUnix() {
        return port < 0;
    }

    @Override
    public String toString() {
        return isUnix() ? UNIX + host : (host.contains(":") ? "[" + host + "]" : host) + ":" + port;
    }
}
