package plumeria

import (
	"context"
	"errors"
	"slices"
	"time"
)

// A critical section is stale if it is still running after its lease or session has ended (C11). Two invariants apply:
//
//   - The session keeps the section's grant while the lock has no local waiter.
//   - Only waiters that may pass the section are in the lock's queue. All others wait outside, at a gate.
//
// A manual acquire and a nested section may pass, because the stale critical section may be waiting for them. Nesting
// is detected by goroutine rather than by context, because applications pass contexts to background work.

// gate holds the state of one call that stale critical sections may delay. It carries over from one session to the
// next.
type gate struct {
	// Whether the call has encountered a stale critical section.
	hasMetStaleSection bool
	// Monotonic time at which a call without a deadline fails. Go cannot tell whether the stale work is waiting for
	// the caller's goroutine, which would be a deadlock.
	giveUpAt time.Duration
	// Whether the call already conflicted with the critical section before the loss, in which case the section cannot be
	// waiting for it.
	isUnrelated bool
	mayPass     bool
}

// These errors send a waiter from the queue to the gate.
var (
	errBehindStaleSection  = errors.New("a critical section that lost the lock is still running")
	errAgainstStaleSection = errors.New("a critical section that lost the lock is still running in a conflicting mode")
)

const staleSectionReason = "in use by a critical section in this client that lost the lock but is still running"

const stuckReason = "gave up waiting for a critical section in this client that lost the lock but is still running " +
	"(possible deadlock). Make that critical section stop when its context is cancelled, and retry from outside " +
	"it, or set MaxWait to wait longer"

// loseAll invalidates the selected holds when the lease, their grace period or the session ends. Their users can rely
// on the grants until guaranteedUntil, which is a monotonic time.
func (s *session) loseAll(reason string, guaranteedUntil time.Duration, selects func(*hold) bool) {
	s.lose(reason, func(h *hold) bool {
		if !selects(h) {
			return false
		}
		h.guaranteedUntil = max(h.guaranteedUntil, guaranteedUntil)
		if h.isSection && h.permit == nil {
			h.closeGate()
		}
		return true
	})
}

// closeGate makes the hold a stale critical section, and sends the waiters that may not pass it from the queues to the
// gate.
func (h *hold) closeGate() {
	lost := h.session.staleSections
	h.stopped = make(chan struct{})
	for _, l := range h.locks {
		lost[l.name] = append(lost[l.name], h)
		for w := range valuesOf[*waiter](&l.waiters) {
			if w.mayPass {
				continue
			}
			cause := errBehindStaleSection
			for _, want := range w.wants {
				if h.conflictsWith(wantedLock{want.lock.name, want.mode}) {
					cause = errAgainstStaleSection
				}
			}
			w.finish(cause)
		}
	}
}

// openGate stops treating the hold as a stale critical section, if it is one. The caller must retire or dismiss the
// hold.
func (h *hold) openGate() {
	if h.stopped == nil {
		return
	}
	close(h.stopped)
	h.stopped = nil
	lost := h.session.staleSections
	for _, l := range h.locks {
		lost[l.name] = without(lost[l.name], h)
		if len(lost[l.name]) == 0 {
			delete(lost, l.name)
		}
	}
}

func (h *hold) conflictsWith(wanted wantedLock) bool {
	for i, l := range h.locks {
		if l.name == wanted.name {
			return wanted.mode == Exclusive || h.mode(i) == Exclusive
		}
	}
	return false
}

// hasGrantOf reports whether the hold has used the current grant of l, which may be nil.
func (h *hold) hasGrantOf(l *lock) bool {
	return h.uses(l) && l.grant != nil && l.grant.token == h.token
}

// isKeptForStaleSection reports whether the grant must be kept for a stale critical section.
func (l *lock) isKeptForStaleSection() bool { return l.waiters.Len() == 0 && l.isUnderStaleSection() }

func (l *lock) isUnderStaleSection() bool {
	for _, h := range l.session.staleSections[l.name] {
		if h.hasGrantOf(l) {
			return true
		}
	}
	return false
}

// warnIfUnderStaleSection is called when the client starts releasing the grant. It warns only once, because a failed
// hook repeats that step.
func (l *lock) warnIfUnderStaleSection() {
	if !l.grant.hasWarned && l.isUnderStaleSection() {
		l.grant.hasWarned = true
		l.session.client.warn("plumeria: %q: a critical section that lost the lock is still running, and may "+
			"overlap with the next holder; make it stop when the lock is lost",
			l.name)
	}
}

// dismissForcedStaleSections dismisses the stale critical sections of a grant that an operator has forcibly released.
func (l *lock) dismissForcedStaleSections(token uint64) {
	for _, h := range slices.Clone(l.session.staleSections[l.name]) {
		if h.session == l.session && h.token == token {
			h.openGate()
			h.retireAfterGuarantee()
		}
	}
}

// staleSectionBefore returns a stale critical section that the caller must wait for, or nil, and the lock's name.
func (s *session) staleSectionBefore(wanted []wantedLock, g *gate) (blocker *hold, name string) {
	if g.mayPass {
		return nil, ""
	}
	var stack ownStack
	for _, one := range wanted {
		for _, h := range s.staleSections[one.name] {
			// A call from inside the stale critical section would wait for itself.
			if !g.hasMetStaleSection && stack.runs(h) {
				g.mayPass = true
				return nil, ""
			}
			// Even a non-conflicting waiter would make the session release the stale critical section's grant.
			if h.conflictsWith(one) || h.hasGrantOf(s.locks[one.name]) {
				blocker = h
				name = one.name
			}
		}
	}
	return blocker, name
}

// awaitStaleSection waits until the stale critical section h or the session ends, or the caller gives up.
// It unlocks the session while it waits. If it returns nil, the caller must check everything again.
func (s *session) awaitStaleSection(ctx context.Context, h *hold, name string, o options, g *gate) error {
	if !g.hasMetStaleSection {
		g.hasMetStaleSection = true
		g.giveUpAt = s.now.mono + s.lease.length
		s.client.warn("plumeria: %q is %s; make it stop when the lock is lost", name, staleSectionReason)
	}
	if o.isTry {
		return &Error{Name: name, Kind: ErrInUse, Reason: "it is " + staleSectionReason}
	}
	var stuck <-chan time.Time
	if _, hasDeadline := ctx.Deadline(); !hasDeadline && !g.isUnrelated {
		stuck = time.After(g.giveUpAt - s.now.mono)
	}
	var closing <-chan struct{}
	if !o.isFromHook {
		closing = s.client.context.Done()
	}
	stopped := h.stopped
	s.mu.Unlock()
	defer s.enter()
	select {
	case <-stopped:
	case <-s.context.Done():
	case <-stuck:
		return &Error{Name: name, Kind: ErrInUse, Reason: stuckReason}
	case <-closing:
		return errClosed
	case <-ctx.Done():
		return endedInUse(name, ctx.Err(), "it is "+staleSectionReason)
	}
	return nil
}
