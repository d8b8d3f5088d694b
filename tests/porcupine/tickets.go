package main

// A ticket is identified by its lock and its sender's token.
type ticketKey struct {
	lock string
	from uint64
}

// ticket collects what a history says about one transfer and its claims.
type ticket struct {
	// Whether the transfer is known to have succeeded.
	isParked bool
	// The deadline or the first call of a claim, whichever is earlier.
	until int64
	// Tokens of the guards that claims have returned.
	claimed []uint64
}

// ticket notes that the lock need not be parked after this time.
func (h *history) ticket(key ticketKey, until int64) *ticket {
	if h.tickets[key] == nil {
		h.tickets[key] = &ticket{until: never}
	}
	t := h.tickets[key]
	if until < t.until {
		t.until = until
	}
	return t
}

// applyTickets turns each transfer into a promise of the sender's grant, and marks the guards of claimed grants.
func (h *history) applyTickets() {
	for key, t := range h.tickets {
		lock := h.object("lock", key.lock, lockModel)
		if t.isParked {
			lock.add(key.from, span{t.until, t.until}.of(promised{grant{Token: key.from}, true}))
		}
		for _, token := range t.claimed {
			// A guard that was invalid when it arrived has no operations.
			if lock.groups[token] == nil {
				continue
			}
			operations := lock.groups[token].operations
			for i := range operations {
				if a, isAcquire := operations[i].Input.(acquire); isAcquire {
					a.from, a.claims = key.from, a.claims+len(t.claimed)
					operations[i].Input = a
				}
			}
		}
	}
}

// mayClaim reports whether the guard's grant directly follows the sender's, and its ticket was claimed only once.
func (s lockState) mayClaim(a acquire) bool {
	isNext := s.writer == a.grant || s.keepsGuarantee(promised{grant{Token: a.from}, true})
	return a.claims == 1 && a.Token > a.from && isNext
}
