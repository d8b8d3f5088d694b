package plumeria

import "example.org/plumeria/clients/go/internal/wire"

// waitCheck compares the session's queued acquires with the primary's list, so that a lost notice does no harm (L11).
// Each link has its own.
type waitCheck struct {
	// A version whose list contained all queued acquires, or nil.
	checkedVersion *uint64
	// Whether the list needs to be fetched, and whether a request for it is outstanding.
	isDue, isFetching bool
}

// queuedAcquire belongs to a lock or to a permit.
type queuedAcquire struct {
	number uint64
	owner  interface{ askAgain() }
}

func (l *lock) askAgain() {
	l.place.isStale = true
	l.session.settle(l)
}

func (p *permit) askAgain() {
	p.isStale = true
	p.settle()
}

// queued returns the acquires that are waiting in the primary's queues, in no particular order.
func (s *session) queued() (all []queuedAcquire) {
	if s.waitingCount == 0 {
		return nil
	}
	for _, l := range s.locks {
		if l.place.number != 0 {
			all = append(all, queuedAcquire{l.place.number, l})
		}
	}
	for number, p := range s.permits.byNumber {
		if p.wasQueued && p.token == 0 && !p.mustRelease {
			all = append(all, queuedAcquire{number, p})
		}
	}
	return all
}

// onWaitsVersion schedules a check if a renewal reports a version that has not been checked.
func (k *link) onWaitsVersion(version *uint64) {
	if c := &k.waits; version != nil && !c.isFetching && (c.checkedVersion == nil || *c.checkedVersion != *version) {
		c.isDue = true
	}
}

// checkWaits runs the check if it is due.
func (k *link) checkWaits() {
	s := k.session
	c := &k.waits
	if !c.isDue || c.isFetching {
		return
	}
	if c.isDue, c.isFetching = false, len(s.queued()) > 0; !c.isFetching {
		return
	}
	send(k, wire.ListWaits(s.id), func(waits wire.Waits, refusal *wire.Refusal) {
		if c.isFetching = false; refusal != nil {
			c.isDue = true
			k.onRefusal(refusal)
			return
		}
		c.checkedVersion = &waits.Version
		for _, acquire := range s.queued() {
			if waits.Lacks(acquire.number) {
				c.checkedVersion = nil
				acquire.owner.askAgain()
			}
		}
	})
}
