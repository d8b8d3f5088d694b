package plumeria

import "time"

const (
	// A client becomes hot when it repeats this many uses within hotWindow (C1).
	hotRepeats = 100
	hotWindow  = time.Second
	// A hot lock goes back after this time without an acquisition.
	hotIdle = 200 * time.Millisecond
	// Most names that the client stores for each window.
	recentNamesMax = 16_384
)

// heat decides whether caching saves so many requests that the client does it by default. A process
// that dies keeps its cached locks for a lease, so a small saving is not enough. spec/hot-locks.txt has the rule.
type heat struct {
	// Number of the current window of the monotonic clock.
	window int64
	// Names that were used in that window and in the one before it.
	current, previous map[string]struct{}
	// Number of repeats in the current series, and the time for which all but the first have waited.
	repeats int
	waited  time.Duration
	// Monotonic times.
	seriesBegan, hotUntil time.Duration
}

// onAcquisition counts an acquisition that has waited for a new grant, and reports whether the lock is hot.
func (h *heat) onAcquisition(name string, now, waited time.Duration) bool {
	h.onTime(now)
	if !h.remember(name) {
		return false
	}

	h.waited += waited
	age := now - h.seriesBegan
	// A series may outlast the window if the client has spent at least half of its time waiting for grants.
	isTooSlow := age > max(hotWindow, 2*h.waited)
	if h.repeats == 0 || isTooSlow {
		h.repeats = 1
		h.waited = 0
		h.seriesBegan = now
	} else {
		h.repeats++
		if h.repeats == hotRepeats {
			h.repeats = 0
			h.hotUntil = now + max(hotWindow, age)
		}
	}
	return now < h.hotUntil
}

// remember stores a name, and reports whether it was stored before.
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
