package plumeria

import (
	"context"
	"errors"
	"math"
	"time"
)

// A hold is suspended while it has no error but the lease is not valid (C14). There is no separate state for this, and
// these invariants apply:
//
//   - A suspended hold counts as a user, so the client keeps its grant.
//   - Only a renewal makes the lease valid again. Its response lists all of the session's forcibly released grants,
//     whose holds are invalidated first, so a hold becomes valid again only if its grant never ended.
//   - Each step first invalidates the holds whose grace period has expired, so a late renewal cannot save them.

// OutageGrace is an [Option] that sets a grace period: how long an acquisition may wait for an outage to end after its
// lease has run out. In the meantime, the guard is suspended: Err returns an error and ValidFor returns 0, but its
// contexts are not cancelled. It becomes valid again, with the same token, if the cluster confirms that the lock was
// never free. The value must be from 1 s to 24 h, or zero for no grace period.
//
// A client that is cut off cannot tell whether another holder has taken over, so call [Guard.Confirm] before each step
// of your work, or use [Database.Fenced].
//
// The grace period also lets the acquire call wait for a primary, even in a try-acquire.
type OutageGrace time.Duration

func (g OutageGrace) apply(o options) options {
	o.grace = time.Duration(g)
	return o
}

const outageGraceMax = 24 * time.Hour

func checkOutageGrace(grace time.Duration) error {
	if grace != 0 && (grace < time.Second || grace > outageGraceMax) {
		return outOfRange("OutageGrace", grace, time.Second, outageGraceMax)
	}
	return nil
}

const (
	leaseEndedReason = "its lease expired before it could be renewed; set OutageGrace to wait out outages"
	graceEndedReason = "its lease could not be renewed within its outage grace period; stop the work and reacquire " +
		"the lock"
	incompleteReason = "the work may be incomplete, because the application saw the lock as invalid during an " +
		"outage; next time, call Confirm before continuing"
	suspendedReason      = "the lock is suspended until a primary renews its lease; call Confirm to wait for the renewal"
	endedSuspendedReason = "it was released while it was suspended by an outage, so the work may not have been " +
		"protected; next time, call Confirm before releasing it"
)

// errSuspended marks the error from a call that needs a valid hold, but did not wait for a suspension to end.
var errSuspended = errors.New(suspendedReason)

// outage is a period during which a session's lease is not valid.
type outage struct {
	// The lease that has run out. Grace periods are measured from its expiry.
	lease lease
	// Lower bound for the grace periods of the suspended holds.
	shortestGrace time.Duration
	// Closed when the lease is valid again.
	ended chan struct{}
}

// endGracePeriods invalidates the holds whose grace period has expired, and those that have none.
func (s *session) endGracePeriods() {
	o := s.outage
	overdue := o.lease.overdue(s.now)
	if overdue < o.shortestGrace {
		return
	}
	o.shortestGrace = math.MaxInt64
	var kept []*grant
	for h := range valuesOf[*hold](&s.holds) {
		if h.err == nil && h.grace > overdue {
			o.shortestGrace = min(o.shortestGrace, h.grace)
			for _, l := range h.locks {
				if !l.grant.isSpent {
					kept = append(kept, l.grant)
				}
			}
		}
	}
	refusal := s.client.route.lastRefusal()
	// After a wall-clock jump, users get the rest of the lease to stop.
	s.loseAll(leaseEndedReason+refusal, o.lease.deadline(), func(h *hold) bool { return h.grace == 0 })
	s.loseAll(graceEndedReason+refusal, o.lease.deadline(), func(h *hold) bool { return h.grace <= overdue })
	// Shared users may join a hold that becomes valid again, even if another user of its grant was lost.
	for _, g := range kept {
		g.isSingleAcquisition, g.isSpent = g.isSingleAcquisition || g.isSpent, false
	}
	s.settle()
}

func (h *hold) isSuspended() bool { return h.err == nil && !h.session.isLive }

func (l *lock) hasSuspendedUser() bool {
	return l.session.firstNonHookHold(func(h *hold) bool { return h.isSuspended() && h.uses(l) }) != nil
}

// Confirm returns nil if the guard is valid, without sending a request. If the guard is suspended (see [OutageGrace]),
// it waits until the guard is valid again or lost. It returns the same error as Err, or one that matches
// [ErrUnavailable] if ctx is done first.
//
// A successful call also tells the client that you are resuming your work after Err or ValidFor revealed the
// suspension. Without it, the acquisition is reported as lost.
//
// Waiting inside [Database.Fenced] would block the next holder, so when given the fenced work's context, Confirm fails
// with [ErrUnavailable] instead. With any other context, it fails if this guard's fenced work keeps running for one
// lease.
func (h *hold) Confirm(ctx context.Context) error { return h.confirm(ctx, true) }

// confirm waits while the hold is suspended. isExplicit is false if the library is confirming on the application's
// behalf.
func (h *hold) confirm(ctx context.Context, isExplicit bool) error {
	return h.awaitValid(ctx, isExplicit, isExplicit)
}

// awaitValid is like confirm. mayBeFenced means that the caller may be inside [Database.Fenced], even if ctx does not
// show it.
func (h *hold) awaitValid(ctx context.Context, isExplicit, mayBeFenced bool) error {
	s := h.session
	var ended error
	for hasWaitedALease := false; ; {
		h.enter()
		err := h.checkUsable(isExplicit)
		o := s.outage
		length := s.lease.length
		isFencing := mayBeFenced && h.transactions > 0
		s.mu.Unlock()
		switch {
		case !errors.Is(err, errSuspended) || hasOpenTx(ctx, anyTxKey{}) || isFencing && hasWaitedALease:
			return err
		case ended != nil:
			return s.client.unavailable(h.name, ended)
		}
		select {
		case <-o.ended:
			hasWaitedALease = false
		case <-time.After(length):
			hasWaitedALease = true
		case <-h.Context().Done():
		case <-ctx.Done():
			// A loss also cancels the work's context, so check the hold once more.
			ended = ctx.Err()
		}
	}
}

// checkUsable is like confirm, but does not wait. The caller must hold the mutex.
func (h *hold) checkUsable(isExplicit bool) error {
	switch {
	case h.err != nil:
		return h.err
	case h.wasSeenInvalid && !isExplicit:
		return &Error{Name: h.name, Kind: ErrLost, isPermit: h.permit != nil, Reason: incompleteReason}
	case h.isSuspended():
		return &Error{Name: h.name, Kind: ErrUnavailable, Reason: suspendedReason, alsoMatches: errSuspended}
	}
	h.wasSeenInvalid = false
	return nil
}

// check is the library's internal version of Err. It locks the mutex.
func (h *hold) check() error {
	h.enter()
	defer h.session.mu.Unlock()
	return h.checkUsable(false)
}

// confirmWork confirms the hold after its work has succeeded, and returns the result of the acquisition. The work is
// complete, so what happens to the hold afterwards does not matter.
func (h *hold) confirmWork(ctx context.Context) error {
	switch err := h.confirm(ctx, false); {
	case errors.Is(err, ErrReleased):
		return nil
	case errors.Is(err, ErrUnavailable):
		ended := ctx.Err()
		return &Error{Name: h.name, Kind: ErrLost, isPermit: h.permit != nil, Reason: endedSuspendedReason, inner: ended,
			isCancelled: ended == context.Canceled}
	default:
		return err
	}
}

// loseIfUnconfirmed runs at the end of an acquisition, and marks it as lost if a suspension is ongoing or unconfirmed.
// Its grants are then released once their current users finish.
func (h *hold) loseIfUnconfirmed() {
	err := h.checkUsable(false)
	if err == nil || h.err != nil {
		return
	}
	if !h.wasSeenInvalid {
		err = &Error{Name: h.name, Kind: ErrLost, isPermit: h.permit != nil, Reason: endedSuspendedReason}
	}
	h.invalidate(err)
	for _, l := range h.locks {
		l.grant.isSingleAcquisition = true
	}
}
