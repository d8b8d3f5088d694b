package org.example.plumeria.wire;

import java.util.regex.MatchResult;
import java.util.regex.Pattern;

/** Keeps settings that look like secrets out of messages. spec/secrets.txt defines the patterns. */
final class Secrets {
    private static final Pattern FORMS =
            Pattern.compile("(?i)private key-----|secret_access_key|password=|:\\S*@|:/\\S*\\?|^[0-9a-f]{32,}$");
    private static final Pattern LONG_WORD = Pattern.compile("[\\w+/=.-]{32,}");

    private Secrets() {}

    /** Whether the text looks like a key, a token, a ticket or an address with a password. */
    static boolean looksLikeSecret(String text) {
        return FORMS.matcher(text).find()
                || LONG_WORD.matcher(text).results().map(MatchResult::group).anyMatch(Secrets::isRandom);
    }

    /** Returns the text in quotes, unless it could be a secret. */
    static String quoted(String text) {
        return looksLikeSecret(text) ? "<not shown: it can be a secret>" : "'" + text + "'";
    }

    private static boolean isRandom(String word) {
        return 5 * word.chars().filter(Character::isUpperCase).count() >= word.length()
                && word.matches(".*[a-z][A-Z].*")
                && !word.matches(".*\\.\\p{Alnum}{1,5}");
    }
}
