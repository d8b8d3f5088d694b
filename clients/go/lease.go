package plumeria

import "time"

// instant is a reading of both clocks.
type instant struct {
	// Monotonic time since the process started. It does not advance while the machine sleeps.
	mono time.Duration
	// Wall-clock time since 1970.
	wall time.Duration
}

var processStart = time.Now()

func readClocks() instant {
	now := time.Now()
	return instant{mono: now.Sub(processStart), wall: time.Duration(now.UnixNano())}
}

// lease is the client's view of a session's lease. It expires before the server's.
type lease struct {
	length time.Duration
	// When the client sent the latest request that started or renewed the lease (L2).
	start instant
	// The furthest that the wall clock has run ahead of the monotonic clock since start.
	wallClockLead time.Duration
}

// margin is how much earlier the client treats the lease as expired (L9).
func (l lease) margin() time.Duration { return max(l.length/10, 50*time.Millisecond) }

// tick is the longest that the primary may delay its response to a keep-alive.
func (l lease) tick() time.Duration { return min(max(l.length/20, 50*time.Millisecond), time.Second) }

// deadline is the latest monotonic time at which the lease can expire.
func (l lease) deadline() time.Duration { return l.start.mono + l.length - l.margin() }

// elapsed returns the time since start. Only the wall clock reveals that the machine slept or was paused, so a forward
// jump counts as elapsed time, and a backward jump does not undo that (L9).
func (l *lease) elapsed(now instant) time.Duration {
	passed := now.mono - l.start.mono
	l.wallClockLead = max(l.wallClockLead, now.wall-l.start.wall-passed)
	return passed + l.wallClockLead
}

// overdue returns the time since the lease expired. It is negative while the lease is valid.
func (l *lease) overdue(now instant) time.Duration { return l.elapsed(now) - (l.length - l.margin()) }

// remaining returns the remaining time, or 0.
func (l *lease) remaining(now instant) time.Duration { return max(-l.overdue(now), 0) }
