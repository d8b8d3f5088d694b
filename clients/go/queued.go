package plumeria

import (
	"sort"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// If the member cannot list waits, the client repeats at most this many queued acquires in this interval.
const (
	roundMax      = 256
	roundInterval = 3 * time.Second
)

// waitCheck compares the session's queued acquires with those of the primary, so that a lost notice does
// no harm (L11). It belongs to one link.
type waitCheck struct {
	// A version whose list had all queued acquires, or nil.
	checked *uint64
	// Whether a list is needed, and whether a call for one is unanswered.
	isDue, isAsked bool
	// Monotonic time of the next round, and the position of the acquire that had the last turn.
	nextRound time.Duration
	turn      int
}

// queuedAcquire belongs to a lock or to a permit.
type queuedAcquire struct {
	number uint64
	name   string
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

// queued returns the acquires that wait in the primary's queues, in any order.
func (s *session) queued() (all []queuedAcquire) {
	if s.waiting == 0 {
		return nil
	}
	for _, l := range s.locks {
		if l.place.number != 0 {
			all = append(all, queuedAcquire{l.place.number, l.name, l})
		}
	}
	for number, p := range s.permits.byNumber {
		if p.wasQueued && p.token == 0 && !p.mustRelease {
			all = append(all, queuedAcquire{number, p.name, p})
		}
	}
	return all
}

// onWaitsVersion takes the version from a renewal.
func (k *link) onWaitsVersion(version *uint64) {
	if c := &k.waits; version != nil && !c.isAsked && (c.checked == nil || *c.checked != *version) {
		c.isDue = true
	}
}

// checkWaits does the check or round that is due.
func (k *link) checkWaits() {
	s, c := k.session, &k.waits
	if k.conn.Revision < wire.RevisionTeams {
		k.repeatRound()
		return
	}
	if !c.isDue || c.isAsked {
		return
	}
	if c.isDue, c.isAsked = false, len(s.queued()) > 0; !c.isAsked {
		return
	}
	send(k, wire.ListWaits(s.id), func(waits wire.Waits, refusal *wire.Refusal) {
		if c.isAsked = false; refusal != nil {
			c.isDue = true
			k.onRefusal(refusal)
			return
		}
		c.checked = &waits.Version
		for _, acquire := range s.queued() {
			if waits.Lacks(acquire.number) {
				c.checked = nil
				acquire.owner.askAgain()
			}
		}
	})
}

// repeatRound repeats all acquires on a new link. Later, half of a round are the oldest ones, which a
// semaphore grants first. The others take turns.
func (k *link) repeatRound() {
	s, c := k.session, &k.waits
	if s.now.mono < c.nextRound {
		return
	}
	all := s.queued()
	sort.Slice(all, func(i, j int) bool {
		return all[i].number < all[j].number || all[i].number == all[j].number && all[i].name < all[j].name
	})
	var others []queuedAcquire
	if !c.isDue && len(all) > roundMax {
		all, others = all[:roundMax/2], all[roundMax/2:]
	}
	c.isDue, c.nextRound = false, s.now.mono+roundInterval
	for _, acquire := range all {
		acquire.owner.askAgain()
	}
	for i := 0; others != nil && i < roundMax/2; i++ {
		c.turn = (c.turn + 1) % len(others)
		others[c.turn].owner.askAgain()
	}
}
