package plumeria

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// waiter is a local user that waits for one lock or for a lock set.
//
// A lock set joins the local queues of all its locks in one step, so any two sets are in the same order in every queue.
// Once it is first in all of them, and the session has released their grants, it asks for all the locks in a single
// request (L19).
type waiter struct {
	session *session
	// Ordered by name.
	wants   []want
	options options
	// Arrival order among all of the session's waiters.
	arrival uint64
	// Monotonic time of arrival.
	arrivedAt time.Duration
	// Request number for the whole set, or 0.
	number uint64
	// Whether the waiter may start while a stale critical section is still running (C11).
	mayPass bool
	// The latest claim of a waiter with a [Ticket], or nil.
	claim *claim
	// Stops a queued try's questions. Nil until they begin.
	stopAsking context.CancelFunc
	// Closed when the lock is known to be in use. Nil unless this is a job.
	queued chan struct{}
	wait
}

type want struct {
	lock  *lock
	mode  Mode
	entry *list.Element
}

// join adds the waiter to the local queues.
func (w *waiter) join() {
	s := w.session
	s.arrivals++
	w.arrival = s.arrivals
	w.arrivedAt = s.now.mono
	for i := range w.wants {
		want := &w.wants[i]
		want.entry = want.lock.waiters.PushBack(w)
		if w.inUse != nil {
			want.lock.tries = append(want.lock.tries, w)
		}
		s.markDirty(want.lock)
	}
	s.settle()
}

func (w *waiter) isSet() bool { return len(w.wants) > 1 }

func (w *waiter) wanted() []wantedLock {
	wanted := make([]wantedLock, len(w.wants))
	for i, want := range w.wants {
		wanted[i] = wantedLock{want.lock.name, want.mode}
	}
	return wanted
}

// hasSeenInUse reports whether a local user or the server has kept one of the locks from this waiter (C6).
func (w *waiter) hasSeenInUse() bool {
	for _, want := range w.wants {
		if want.lock.inUseUpTo >= w.arrival || want.lock.isBusy() {
			return true
		}
	}
	return false
}

// explain makes an "in use" error identify the lock that is known to be in use. For a lock set, the member does not say
// which one it is.
func (w *waiter) explain(err error) error {
	own, isOwn := err.(*Error)
	if !isOwn || !errors.Is(err, ErrInUse) {
		return err
	}
	explained := *own
	for _, want := range w.wants {
		if want.lock.hasConflictingUser(want.mode) {
			explained.Name = want.lock.name
			explained.Reason = "it is held elsewhere in this client"
			return &explained
		}
	}
	explained.listSetNames(w.wanted())
	return &explained
}

// inUseElsewhere returns the error for a holder's answer that it is using the lock.
func inUseElsewhere(wanted []wantedLock) error {
	err := &Error{Name: wanted[0].name, Kind: ErrInUse}
	err.listSetNames(wanted)
	return err
}

// listSetNames makes an "in use" error list all the locks, if there are several.
func (e *Error) listSetNames(wanted []wantedLock) {
	if len(wanted) == 1 {
		return
	}
	names := make([]string, len(wanted))
	for i, one := range wanted {
		names[i] = one.name
	}
	e.lockSetNames = fmt.Sprintf("%q", names)
	e.Reason = "at least one of these locks is in use"
}

// isSetReadyToSend reports whether the request for the set can be sent.
func (w *waiter) isSetReadyToSend() bool {
	for _, want := range w.wants {
		if want.lock.front() != w || !want.lock.isBlank() {
			return false
		}
	}
	return true
}

// abandonSetRequest abandons a lock set's request after one of its locks has lost its queue position or grant. The
// other locks give up theirs too, and the set is requested again.
func (w *waiter) abandonSetRequest() {
	w.number = 0
	for _, want := range w.wants {
		w.session.markDirty(want.lock)
	}
}

// canStart reports whether the grants allow the waiter to start. It must be first in one of its queues.
func (w *waiter) canStart() bool {
	for _, want := range w.wants {
		if !want.lock.admits(want.mode, w.options.caching) || w.isSet() && want.lock.grant.requestNumber != w.number {
			return false
		}
	}
	return true
}

func (w *waiter) start() {
	w.hold = new(hold)
	for _, want := range w.wants {
		if g := want.lock.grant; !g.isUsed() {
			g.waitTime = w.session.now.mono - w.arrivedAt
		}
		w.hold.use(want.lock, want.mode, w.options.caching)
	}
	w.session.beginAcquisition(w.hold, w.options)
	w.finish(nil)
}

// finish completes the wait, unless it already has a result. The caller must settle the session.
func (w *waiter) finish(err error) {
	if !w.end(err) {
		return
	}
	if w.claim != nil {
		w.claim.finish(errInterrupted)
	}
	if w.stopAsking != nil {
		w.stopAsking()
	}
	for _, want := range w.wants {
		want.lock.waiters.Remove(want.entry)
		if w.inUse != nil {
			want.lock.tries = without(want.lock.tries, w)
		}
		w.session.markDirty(want.lock)
	}
}

// without removes an item from a short list.
func without[T comparable](items []T, item T) []T {
	if i := slices.Index(items, item); i >= 0 {
		return append(items[:i], items[i+1:]...)
	}
	return items
}
