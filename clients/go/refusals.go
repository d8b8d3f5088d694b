package plumeria

import (
	"sync"
	"time"
)

// Every try asks the primary and the holder (L45), so a loop that tries a busy lock without a pause would cost both of
// them much CPU time.

const (
	// A refusal that comes this soon after the previous one of its lock is returned this much later.
	refusalPause = time.Millisecond
	// Number of names at which all are forgotten. That only saves a loop one pause.
	refusedNamesMax = 256
)

// refusals records when the latest refusal of each lock reached its caller, or will reach it.
type refusals struct {
	mu       sync.Mutex
	returned map[string]time.Time
}

// pauseOf records a refusal, and returns how long its caller must wait.
func (r *refusals) pauseOf(name string, now time.Time) (pause time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Before(r.returned[name].Add(refusalPause)) {
		pause = refusalPause
	}
	if r.returned == nil || len(r.returned) >= refusedNamesMax {
		r.returned = map[string]time.Time{}
	}
	r.returned[name] = now.Add(pause)
	return pause
}
