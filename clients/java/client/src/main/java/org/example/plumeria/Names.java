package org.example.plumeria;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;
import java.util.Comparator;

/** The rules for names and values. */
final class Names {
    static final int NAME_MAX_BYTES = 255;

    /** The order of the cluster. It differs from that of {@link String} beyond U+FFFF. */
    static final Comparator<String> ORDER = Comparator.comparing(name -> name.getBytes(UTF_8), Arrays::compareUnsigned);

    private Names() {}

    static String check(String name) {
        if (name.isEmpty()) {
            throw new IllegalArgumentException("a name must not be empty");
        }
        return checkPrefix(name);
    }

    static String checkPrefix(String name) {
        if (name.chars().anyMatch(Character::isISOControl)) {
            throw new IllegalArgumentException("a name must not have control characters");
        }
        return checkText("a name", name, NAME_MAX_BYTES);
    }

    static String checkText(String what, String text, int maxBytes) {
        byte[] bytes = text.getBytes(UTF_8);
        if (bytes.length > maxBytes) {
            throw new IllegalArgumentException(
                    what + " has at most " + maxBytes + " bytes, this one has " + bytes.length);
        }
        // The encoder replaces half a surrogate pair by '?', which would make two names equal.
        if (!new String(bytes, UTF_8).equals(text)) {
            throw new IllegalArgumentException(what + " must be valid Unicode");
        }
        return text;
    }
}
