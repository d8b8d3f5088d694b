package plumeria

import "time"

const (
	// A client is hot while it repeats this many uses within hotWindow (C1).
	hotRepeats = 100
	hotWindow  = time.Second
	// A lock goes back, and the client stops being hot, after this time without a repeated use.
	hotIdle = 200 * time.Millisecond
	// Most names that the client remembers for each window.
	recentNamesMax = 100_000
)

// heat decides whether caching saves so many requests that the client does it by default. A process
// that dies keeps its cached locks for a lease, so a small saving is not enough.
type heat struct {
	// Names that were used in the current window and in the one before it.
	current, previous map[string]struct{}
	// Number of repeated uses since countedFrom, and the time for which they have waited.
	repeats int
	waited  time.Duration

	// Monotonic times.
	namesFrom, countedFrom, lastRepeat, hotUntil time.Duration
}

// note remembers a name, and reports whether it was used shortly before.
func (h *heat) note(name string) bool {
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

// onRepeat counts a repeated use that has waited this long for its grant, and reports whether the client
// is hot. On a slow cluster the repeats may take longer than hotWindow, if they wait for half of the time.
func (h *heat) onRepeat(now, waited time.Duration) bool {
	hasRested := now-waited-h.lastRepeat > hotIdle
	if hasRested {
		h.hotUntil = 0
	}
	if h.waited += waited; hasRested || now-h.countedFrom > longer(hotWindow, 2*h.waited) {
		h.repeats, h.waited, h.countedFrom = 0, 0, now
	}
	h.lastRepeat = now
	if h.repeats++; h.repeats >= hotRepeats {
		h.hotUntil = now + longer(hotWindow, now-h.countedFrom)
		h.repeats, h.waited, h.countedFrom = 0, 0, now
	}
	return now < h.hotUntil
}

// onTime forgets old names.
func (h *heat) onTime(now time.Duration) {
	if now-h.namesFrom >= hotWindow {
		h.previous, h.current, h.namesFrom = h.current, nil, now
	}
}
