package plumeria

import (
	"sync"
	"time"
)

// Every try queries the primary and the holder (L45), so retrying a busy lock in a tight loop would cost both of them a
// lot of CPU time.

const (
	// A refusal that comes within this time of the previous one for the same lock is delayed by this much.
	refusalPause = time.Millisecond
	// Once this many names are recorded, they are all forgotten. At worst, a loop skips one pause.
	refusedNamesMax = 256
)

// refusals records when each lock's latest refusal was, or will be, returned to its caller.
type refusals struct {
	mu         sync.Mutex
	returnedAt map[string]time.Time
}

// delayAfterRefusal records a refusal, and returns how long its caller must wait.
func (r *refusals) delayAfterRefusal(name string, now time.Time) (pause time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Before(r.returnedAt[name].Add(refusalPause)) {
		pause = refusalPause
	}
	if r.returnedAt == nil || len(r.returnedAt) >= refusedNamesMax {
		r.returnedAt = map[string]time.Time{}
	}
	r.returnedAt[name] = now.Add(pause)
	return pause
}
