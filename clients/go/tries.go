package plumeria

// A pending try fails as soon as its own client gives out a conflicting guard, however briefly the winner holds it.
// Otherwise, simultaneous tries would succeed one after another, and a double click would do its work twice.

// pendingTry tracks a try from the start of its call until it has a result. That includes waiting for a session and
// asking the first question, before it has joined any queue. The lineage's mutex guards it.
type pendingTry struct {
	targets []tryTarget
	isJob   bool
	// Why the try failed, or nil.
	err error
	// Ends the try's wait in a session. Nil until it starts waiting.
	finish func(error)
}

type tryTarget struct {
	name string
	tryKind
}

// tryKind is what a try wants: a lock in a given mode, or a semaphore permit.
type tryKind struct {
	mode     Mode
	isPermit bool
	// For a permit, the maximum total weight of other permits that still leaves room for it.
	room int
}

// pendingTries groups tries by name and kind, so that a winner visits only those it conflicts with. Empty maps are
// removed.
type pendingTries map[string]map[tryKind]trySet

type trySet map[*pendingTry]struct{}

func newLockTry(wanted []wantedLock, o options) *pendingTry {
	try := &pendingTry{isJob: o.isJob()}
	for _, one := range wanted {
		try.targets = append(try.targets, tryTarget{one.name, tryKind{mode: one.mode}})
	}
	return try
}

func newPermitTry(m Semaphore) *pendingTry {
	return &pendingTry{targets: []tryTarget{{m.name, tryKind{isPermit: true, room: m.limit - m.weight}}}}
}

// addTry registers a try, and returns a function that the caller must defer to remove it. Both lock the mutex.
func (l *lineage) addTry(try *pendingTry) (remove func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, target := range try.targets {
		if l.tries[target.name] == nil {
			l.tries[target.name] = map[tryKind]trySet{}
		}
		ofName := l.tries[target.name]
		if ofName[target.tryKind] == nil {
			ofName[target.tryKind] = trySet{}
		}
		ofName[target.tryKind][try] = struct{}{}
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.tries.remove(try)
	}
}

func (all pendingTries) remove(try *pendingTry) {
	for _, target := range try.targets {
		ofName := all[target.name]
		delete(ofName[target.tryKind], try)
		if len(ofName[target.tryKind]) == 0 {
			delete(ofName, target.tryKind)
		}
		if len(ofName) == 0 {
			delete(all, target.name)
		}
	}
}

// fail ends a try with an error. The caller must settle the session.
func (all pendingTries) fail(try *pendingTry, err error) {
	all.remove(try)
	try.err = err
	if try.finish != nil {
		try.finish(err)
	}
}

// hasFailed reports whether the try's own client has made it fail. The receiver may be nil.
func (try *pendingTry) hasFailed() bool { return try != nil && try.err != nil }

// beginAcquisition starts the hold for an acquire call. If any waiters are queued, the caller must settle the session.
func (s *session) beginAcquisition(h *hold, o options) {
	s.begin(h, o)
	if o.try != nil {
		s.tries.remove(o.try)
	}
	h.isTentative = o.isJob() || o.isCancellation
	if !h.isTentative {
		s.failConflictingTries(h)
	}
}

func (s *session) failConflictingTries(h *hold) {
	if len(s.tries) == 0 {
		return
	}
	if h.permit != nil {
		s.failSemaphoreTries(h.name)
	}
	for i, l := range h.locks {
		s.failLockTries(h, l.name, Exclusive)
		if h.mode(i) == Exclusive {
			s.failLockTries(h, l.name, Shared)
		}
	}
}

// failLockTries leaves pending jobs alone unless the winner is a job run, because their period could otherwise end up
// without a run.
func (s *session) failLockTries(winner *hold, name string, mode Mode) {
	for try := range s.tries[name][tryKind{mode: mode}] {
		if winner.isJob || !try.isJob {
			s.tries.fail(try, heldInThisClient(name))
		}
	}
}

func heldInThisClient(name string) error {
	return &Error{Name: name, Kind: ErrInUse, Reason: "it is held elsewhere in this client"}
}

// failSemaphoreTries fails the tries that do not fit alongside the session's valid permits.
func (s *session) failSemaphoreTries(name string) {
	taken := s.permits.heldWeights[name]
	for wanted, tries := range s.tries[name] {
		if wanted.isPermit && taken > int64(wanted.room) {
			for try := range tries {
				s.tries.fail(try, &Error{Name: name, Kind: ErrInUse})
			}
		}
	}
}

// isHeldTentatively reports whether the lock's only hold may never reach the application, in which case tries must wait
// for it.
func (l *lock) isHeldTentatively() bool { return l.latestUser != nil && l.latestUser.isTentative }

// isHeldByRun reports whether the lock is held by a job run that the cluster has confirmed.
func (l *lock) isHeldByRun() bool {
	return l.latestUser != nil && l.latestUser.isJob && !l.latestUser.isTentative
}

// onRunConfirmed hands a job's guard over to the application. It locks the mutex.
func (h *hold) onRunConfirmed() {
	s := h.session
	s.enter()
	defer s.mu.Unlock()
	h.isTentative = false
	h.isJob = true
	s.failConflictingTries(h)
	s.settle()
}
