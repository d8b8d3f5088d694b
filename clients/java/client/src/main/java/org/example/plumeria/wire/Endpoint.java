package org.example.plumeria.wire;

import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** A member's address. If the port is -1, the host is the path of a Unix socket. */
public record Endpoint(String host, int port) {
    private static final Pattern TCP =
            Pattern.compile("(?:([\\p{L}\\p{N}._-]+)|\\[([\\p{Alnum}:.%]+)\\]):([0-9]{1,5})");
    private static final String UNIX = "unix:";

    /** Parses an address, or throws an {@link IllegalArgumentException} if the text is not one. */
    public static Endpoint parse(String text) {
        return parse(text, text);
    }

    /** Parses one item of a list. A password can contain a comma, so the item may look harmless on its own. */
    public static Endpoint parse(String text, String list) {
        if (text.startsWith(UNIX) && text.length() > UNIX.length()) {
            return new Endpoint(text.substring(UNIX.length()), -1);
        }
        Matcher parts = TCP.matcher(text);
        if (!parts.matches() || Integer.parseInt(parts.group(3)) > 0xffff) {
            throw new IllegalArgumentException(Secrets.quoted(Secrets.looksLikeSecret(list) ? list : text)
                    + " is not an address; use HOST:PORT, [IPV6]:PORT or unix:PATH, with commas between addresses");
        }
        return new Endpoint(parts.group(parts.group(1) == null ? 2 : 1), Integer.parseInt(parts.group(3)));
    }

    /** Parses an address sent by a member, which may be empty. */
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
