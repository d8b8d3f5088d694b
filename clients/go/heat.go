package plumeria

import "time"

const (
	// A client becomes hot when it reacquires locks this many times within hotWindow (C1).
	hotRepeats = 100
	hotWindow  = time.Second
	// A hot lock is released after being idle for this long.
	hotIdle = 200 * time.Millisecond
	// Maximum number of names that the client remembers per window.
	recentNamesMax = 16_384
)

// heat decides whether caching would save enough requests to be worth doing by default. A crashed process keeps its
// cached locks until its lease expires, so a small saving is not enough. See spec/hot-locks.txt for the rule.
type heat struct {
	// Index of the current window on the monotonic clock.
	window int64
	// Names used in the current and previous windows.
	current, previous map[string]struct{}
	// Number of reacquisitions in the current series, and the total wait time of all but the first.
	repeats        int
	repeatWaitTime time.Duration
	// Monotonic times.
	seriesStart, hotUntil time.Duration
}

// onAcquisition records an acquisition that had to wait for a new grant, and reports whether the lock is hot.
func (h *heat) onAcquisition(name string, now, waited time.Duration) bool {
	h.onTime(now)
	if !h.remember(name) {
		return false
	}

	h.repeatWaitTime += waited
	age := now - h.seriesStart
	// A series may outlast the window if the client has spent at least half of its time waiting for grants.
	isTooSlow := age > max(hotWindow, 2*h.repeatWaitTime)
	if h.repeats == 0 || isTooSlow {
		h.repeats = 1
		h.repeatWaitTime = 0
		h.seriesStart = now
	} else {
		h.repeats++
		if h.repeats == hotRepeats {
			h.repeats = 0
			h.hotUntil = now + max(hotWindow, age)
		}
	}
	return now < h.hotUntil
}

// remember stores a name, and reports whether it was already known.
func (h *heat) remember(name string) bool {
	if _, isKnown := h.current[name]; isKnown {
		return true
	}
	if h.current == nil {
		h.current = map[string]struct{}{}
	}
	if len(h.current) < recentNamesMax {
		h.current[name] = struct{}{}
	}
	_, isKnown := h.previous[name]
	return isKnown
}

// onTime forgets old names.
func (h *heat) onTime(now time.Duration) {
	window := int64(now / hotWindow)
	if window == h.window+1 {
		h.previous, h.current = h.current, nil
	} else if window != h.window {
		h.previous, h.current = nil, nil
	}
	h.window = window
}
