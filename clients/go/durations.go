package plumeria

import (
	"fmt"
	"time"
)

// readable formats a duration for messages, such as "30 ms", "1.5 s" or "2 min 30 s". It shows at most one decimal
// place or two units, so it is not exact. See spec/durations.txt for examples.
func readable(duration time.Duration) string {
	if duration == 0 {
		return "0 s"
	} else if duration < 0 {
		return "-" + readable(duration.Abs())
	}
	// Rounding comes first, so that 999.96 ms becomes "1 s" and not "1000 ms".
	for _, unit := range []struct {
		name          string
		length, limit time.Duration
	}{
		{"ns", time.Nanosecond, time.Microsecond},
		{"µs", time.Microsecond, time.Millisecond},
		{"ms", time.Millisecond, time.Second},
		{"s", time.Second, time.Minute},
	} {
		if rounded := duration.Round(unit.length / 10); rounded < unit.limit {
			return fmt.Sprintf("%g %s", float64(rounded)/float64(unit.length), unit.name)
		}
	}
	const day = 24 * time.Hour
	switch rounded := duration.Round(time.Second); {
	case rounded < time.Hour:
		return twoUnits(rounded/time.Minute, "min", rounded%time.Minute/time.Second, "s")
	case rounded < day:
		return twoUnits(rounded/time.Hour, "h", rounded%time.Hour/time.Minute, "min")
	case rounded < 2*day:
		return twoUnits(1, "day", rounded%day/time.Hour, "h")
	default:
		return twoUnits(rounded/day, "days", rounded%day/time.Hour, "h")
	}
}

func twoUnits(count time.Duration, unit string, rest time.Duration, restUnit string) string {
	if rest == 0 {
		return fmt.Sprintf("%d %s", count, unit)
	}
	return fmt.Sprintf("%d %s %d %s", count, unit, rest, restUnit)
}

// outOfRange returns the error for an argument, named by what, whose value is not between least and most.
func outOfRange(what string, value, least, most time.Duration) error {
	rule := fmt.Sprintf("%s must be between %s and %s", what, readable(least), readable(most))
	// A value that rounds to a bound would appear to be in range, so it is left out.
	if shown := readable(value); shown != readable(least) && shown != readable(most) {
		return invalid("%s, not %s", rule, shown)
	}
	return invalid("%s", rule)
}
