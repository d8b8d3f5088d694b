package org.example.plumeria;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;
import java.util.Comparator;

/** The rules for names and values. */
final class Names {
    static final int NAME_MAX_BYTES = 255;

    /** The cluster's sort order, which differs from that of {@link String} for characters above U+FFFF. */
    static final Comparator<String> ORDER = Comparator.comparing(name -> name.getBytes(UTF_8), Arrays::compareUnsigned);

    private Names() {}

    static String check(String name) {
        if (name.isEmpty()) {
            throw new IllegalArgumentException("the name must not be empty");
        }
        return checkStart("the name", name);
    }

    static String checkPrefix(String prefix) {
        return checkStart("the prefix", prefix);
    }

    private static String checkStart(String what, String text) {
        if (text.chars().anyMatch(Character::isISOControl)) {
            throw new IllegalArgumentException(what + " must not contain control characters");
        }
        return checkText(what, text, NAME_MAX_BYTES);
    }

    static String checkText(String what, String text, int maxBytes) {
        byte[] bytes = text.getBytes(UTF_8);
        if (bytes.length > maxBytes) {
            throw new IllegalArgumentException(
                    what + " must be at most " + maxBytes + " bytes long, not " + bytes.length);
        }
        // The encoder replaces an unpaired surrogate with '?', which could make two different names equal.
        if (!new String(bytes, UTF_8).equals(text)) {
            throw new IllegalArgumentException(what + " must be valid Unicode, but has an unpaired surrogate");
        }
        return text;
    }
}
