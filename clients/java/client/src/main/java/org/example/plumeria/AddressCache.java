package org.example.plumeria;

import java.security.Security;
import java.util.Optional;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** Checks the JVM's DNS cache, which a library can neither bypass nor configure just for itself. */
final class AddressCache {
    private static final long JDK_DEFAULT_S = 30;
    private static final Pattern FIXED_HOST = Pattern.compile("localhost|[0-9.]+|.*:.*");

    private AddressCache() {}

    /** Returns a warning if a member's cached address could use up more than a third of the lease. */
    static Optional<String> warning(Settings settings) {
        long ttl = seconds(
                Security.getProperty("networkaddress.cache.ttl"),
                seconds(System.getProperty("sun.net.inetaddr.ttl"), JDK_DEFAULT_S));
        long most = settings.lease().toSeconds() / 3;
        return settings.endpoints().stream()
                .filter(member ->
                        !member.isUnix() && !FIXED_HOST.matcher(member.host()).matches())
                .findFirst()
                .filter(member -> ttl < 0 || ttl > most)
                .map(member ->
                        "the JVM caches the address of " + member.host() + (ttl < 0 ? " forever" : " for " + ttl + " s")
                                + ", so the client can lose its locks if the members get new addresses; "
                                + "set the security properties networkaddress.cache.ttl and networkaddress.cache.negative.ttl to at most "
                                + most);
    }

    /** The JDK also ignores a value that is not a number. */
    private static long seconds(@Nullable String text, long fallback) {
        return text != null && text.matches("-?[0-9]{1,9}") ? Long.parseLong(text) : fallback;
    }
}
