package org.example.plumeria.wire;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.math.BigInteger;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.Arrays;
import java.util.Base64;

/** The contents of a credentials line, as defined in spec/credentials.txt. The last three parts are in PEM format. */
public record Credentials(String endpoints, String cluster, String authority, String certificate, String key) {
    private static final String PREFIX = "plc1_";
    private static final int LENGTH_BYTES = 3;
    private static final int CHECKSUM_BYTES = 4;

    /**
     * Parses a credentials line, or throws an {@link IllegalArgumentException} whose message starts with {@code source}
     * and never quotes the text.
     */
    public static Credentials parse(String source, String text) {
        String line = text.replaceAll("[ \t\r\n\\x{FEFF}]", "").replaceAll("^[\"']+|[\"']+$", "");
        if (!line.startsWith(PREFIX)) {
            throw new IllegalArgumentException(
                    source + " does not begin with '" + PREFIX + "'; set it to the contents of the 'credentials' file");
        }
        String encoded = line.substring(PREFIX.length());
        if (!encoded.matches("[A-Za-z0-9_-]*")) {
            throw invalid(source, "has a character other than letters, digits, '-' and '_'");
        }
        if (encoded.length() < 4) {
            throw invalid(source, "is cut off");
        }
        int length = new BigInteger(1, Base64.getUrlDecoder().decode(encoded.substring(0, 4))).intValue();
        if (line.length() != length) {
            String problem = line.length() < length ? "is cut off" : "is too long";
            throw invalid(source, problem + " (" + line.length() + " characters instead of " + length + ")");
        }
        byte[] bytes =
                encoded.length() % 4 == 1 ? new byte[0] : Base64.getUrlDecoder().decode(encoded);
        int end = bytes.length - CHECKSUM_BYTES;
        if (end < LENGTH_BYTES
                || !Arrays.equals(sha256(Arrays.copyOf(bytes, end)), 0, CHECKSUM_BYTES, bytes, end, bytes.length)) {
            throw invalid(source, "is damaged");
        }
        String[] fields = new String(bytes, LENGTH_BYTES, end - LENGTH_BYTES, UTF_8).split("\0", -1);
        if (fields.length != 5) {
            throw invalid(source, "is damaged");
        }
        return new Credentials(fields[0], fields[1], fields[2], fields[3], fields[4]);
    }

    @Override
    public String toString() {
        return "Credentials[...]";
    }

    private static IllegalArgumentException invalid(String source, String problem) {
        return new IllegalArgumentException(source + " " + problem + "; copy the whole 'credentials' file");
    }

    private static byte[] sha256(byte[] bytes) {
        try {
            return MessageDigest.getInstance("SHA-256").digest(bytes);
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalStateException("each JVM has SHA-256", e);
        }
    }
}
