package org.example.plumeria;

import java.math.BigDecimal;
import java.math.RoundingMode;
import java.time.Duration;
import java.util.List;

/** Formats durations for messages. See spec/durations.txt for examples. */
final class Durations {
    /** Each unit is a thousand times the previous one. */
    private static final List<String> SMALL_UNITS = List.of("ns", "\u00b5s", "ms", "s");

    private Durations() {}

    /** Returns a string such as "30 ms", "1.5 s" or "2 min 30 s", with at most one decimal place or two units. */
    static String readable(Duration duration) {
        BigDecimal seconds = BigDecimal.valueOf(duration.getSeconds()).add(BigDecimal.valueOf(duration.getNano(), 9));
        return duration.isZero() ? "0 s" : (duration.isNegative() ? "-" : "") + formatPositive(seconds.abs());
    }

    /**
     * Returns the duration if it is in range, or else throws an exception that refers to the argument as {@code what}.
     */
    static Duration between(String what, Duration value, Duration min, Duration max) {
        if (value.compareTo(min) >= 0 && value.compareTo(max) <= 0) {
            return value;
        }
        String rule = what + " must be between " + readable(min) + " and " + readable(max);
        // A value that rounds to one of the bounds would appear to be in range.
        String shown = readable(value);
        boolean looksValid = shown.equals(readable(min)) || shown.equals(readable(max));
        throw new IllegalArgumentException(looksValid ? rule : rule + ", not " + shown);
    }

    private static String formatPositive(BigDecimal seconds) {
        // Round first, so that 999.96 ms becomes "1 s" rather than "1000 ms".
        BigDecimal count = seconds.movePointRight(9);
        for (String unit : SMALL_UNITS) {
            BigDecimal rounded = count.setScale(1, RoundingMode.HALF_UP);
            if (rounded.doubleValue() < (unit.equals("s") ? 60 : 1000)) {
                return rounded.stripTrailingZeros().toPlainString() + " " + unit;
            }
            count = count.movePointLeft(3);
        }
        Duration whole = Duration.ofSeconds(Math.round(seconds.doubleValue()));
        if (whole.toHours() == 0) {
            return twoUnits(whole.toMinutes(), "min", whole.toSecondsPart(), "s");
        } else if (whole.toDays() == 0) {
            return twoUnits(whole.toHours(), "h", whole.toMinutesPart(), "min");
        }
        return twoUnits(whole.toDays(), whole.toDays() == 1 ? "day" : "days", whole.toHoursPart(), "h");
    }

    private static String twoUnits(long count, String unit, int rest, String restUnit) {
        return count + " " + unit + (rest == 0 ? "" : " " + rest + " " + restUnit);
    }
}
