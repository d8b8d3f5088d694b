package org.example.plumeria;

import static java.nio.ByteOrder.LITTLE_ENDIAN;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.Arrays;
import java.util.Base64;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * The decoded form of the string that a process uses to claim a parked lock. That string never appears in a message.
 */
final class Ticket {
    static final int SECRET_BYTES = 16;

    private static final int SECRET_OFFSET = 16;
    private static final int NAME_OFFSET = SECRET_OFFSET + SECRET_BYTES;
    private static final int CHECKSUM_BYTES = 4;
    private static final String PREFIX = "plt1_";
    /** Captures the text without its surrounding spaces and line breaks. */
    private static final Pattern TRIMMED = Pattern.compile("[ \t\r\n]*+(.*[^ \t\r\n])", Pattern.DOTALL);

    final UUID cluster;
    final byte[] secret;
    final String name;

    Ticket(UUID cluster, byte[] secret, String name) {
        this.cluster = cluster;
        this.secret = secret;
        this.name = name;
    }

    static Ticket parse(String padded) {
        Matcher trimmed = TRIMMED.matcher(padded);
        if (!trimmed.lookingAt()) {
            throw new IllegalArgumentException("the ticket is empty");
        }
        String text = trimmed.group(1);
        if (!text.startsWith(PREFIX)) {
            throw new IllegalArgumentException("this is not a ticket: tickets start with " + PREFIX);
        }
        RuntimeException cause = null;
        try {
            byte[] bytes = Base64.getUrlDecoder().decode(text.substring(PREFIX.length()));
            String name = new String(bytes, NAME_OFFSET, bytes.length - NAME_OFFSET - CHECKSUM_BYTES, UTF_8);
            ByteBuffer id = ByteBuffer.wrap(bytes).order(LITTLE_ENDIAN);
            byte[] secret = Arrays.copyOfRange(bytes, SECRET_OFFSET, NAME_OFFSET);
            Ticket ticket = new Ticket(new UUID(id.getLong(Long.BYTES), id.getLong(0)), secret, Names.check(name));
            // This verifies both the checksum and the spelling.
            if (ticket.text().equals(text)) {
                return ticket;
            }
        } catch (IllegalArgumentException | IndexOutOfBoundsException e) {
            cause = e;
        }
        throw new IllegalArgumentException(
                "the ticket is damaged: it was truncated or altered; pass it exactly as the transfer returned it",
                cause);
    }

    String text() {
        byte[] utf8 = name.getBytes(UTF_8);
        ByteBuffer bytes = ByteBuffer.allocate(NAME_OFFSET + utf8.length + CHECKSUM_BYTES);
        bytes.order(LITTLE_ENDIAN).putLong(cluster.getLeastSignificantBits()).putLong(cluster.getMostSignificantBits());
        bytes.put(secret).put(utf8);
        try {
            MessageDigest sum = MessageDigest.getInstance("SHA-256");
            sum.update(bytes.array(), 0, bytes.position());
            bytes.put(sum.digest(), 0, CHECKSUM_BYTES);
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalStateException("each JVM must have SHA-256", e);
        }
        return PREFIX + Base64.getUrlEncoder().withoutPadding().encodeToString(bytes.array());
    }
}
