package plumeria

import "time"

// instant is a reading of both clocks.
type instant struct {
	// Monotonic time since the start of the process. It stands still while the machine sleeps.
	mono time.Duration
	// Wall-clock time since 1970.
	wall time.Duration
}

var processStart = time.Now()

func readClocks() instant {
	now := time.Now()
	return instant{mono: now.Sub(processStart), wall: time.Duration(now.UnixNano())}
}

// lease is a session's lease as the client counts it. It ends before the lease on the server.
type lease struct {
	length time.Duration
	// When the client sent the latest request that started or renewed the lease (L2).
	start instant
	// Greatest time by which the wall-clock time has run ahead of the monotonic clock since the start.
	lead time.Duration
}

// margin is the time by which the client ends the lease early (L9).
func (l lease) margin() time.Duration { return max(l.length/10, 50*time.Millisecond) }

// tick is the longest time for which the primary holds back its answer to a keep-alive.
func (l lease) tick() time.Duration { return min(max(l.length/20, 50*time.Millisecond), time.Second) }

// deadline is the monotonic time at which the lease ends at the latest.
func (l lease) deadline() time.Duration { return l.start.mono + l.length - l.margin() }

// elapsed returns the time since the start. Only the wall-clock time shows that the machine slept or was paused, so
// a forward step counts as elapsed time, and a backward step does not undo that (L9).
func (l *lease) elapsed(now instant) time.Duration {
	passed := now.mono - l.start.mono
	l.lead = max(l.lead, now.wall-l.start.wall-passed)
	return passed + l.lead
}

// overdue returns the time since the end of the lease. It is negative before that.
func (l *lease) overdue(now instant) time.Duration { return l.elapsed(now) - (l.length - l.margin()) }

// left returns the remaining time, or 0.
func (l *lease) left(now instant) time.Duration { return max(-l.overdue(now), 0) }
