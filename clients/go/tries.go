package plumeria

// A pending try fails as soon as its own client gives out a conflicting guard, however briefly the winner holds it.
// Otherwise simultaneous tries would win in turn, and a double click would do its work twice.

// pendingTry is a try from the start of its call until its result. That includes its wait for a session and its first
// question, when it is in no queue yet. The lineage's mutex guards it.
type pendingTry struct {
	targets []tryTarget
	isJob   bool
	// Why the try has failed, or nil.
	err error
	// Ends the try's wait in a session. Nil until it has begun one.
	finish func(error)
}

type tryTarget struct {
	name string
	tryKind
}

// tryKind is a mode of a lock, or a permit of a semaphore.
type tryKind struct {
	mode     Mode
	isPermit bool
	// For a permit, the total weight of other permits beside which it still fits.
	room int
}

// pendingTries groups the tries by name and kind, so that a winner visits only the tries that it conflicts with. It
// contains no empty map.
type pendingTries map[string]map[tryKind]trySet

type trySet map[*pendingTry]struct{}

func tryOfLocks(wanted []wantedLock, o options) *pendingTry {
	try := &pendingTry{isJob: o.isJob()}
	for _, one := range wanted {
		try.targets = append(try.targets, tryTarget{one.name, tryKind{mode: one.mode}})
	}
	return try
}

func tryOfPermit(m Semaphore) *pendingTry {
	return &pendingTry{targets: []tryTarget{{m.name, tryKind{isPermit: true, room: m.limit - m.weight}}}}
}

// addTry returns the function that the call must defer. Both take the mutex.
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

// fail ends a try. The caller must settle the session.
func (all pendingTries) fail(try *pendingTry, err error) {
	all.remove(try)
	try.err = err
	if try.finish != nil {
		try.finish(err)
	}
}

// hasFailed reports whether this is a try that its own client has ended. The receiver can be nil.
func (try *pendingTry) hasFailed() bool { return try != nil && try.err != nil }

// beginAcquisition begins the hold of an acquire call. If any waiters are queued, the caller must settle the session.
func (s *session) beginAcquisition(h *hold, o options) {
	s.begin(h, o)
	if o.try != nil {
		s.tries.remove(o.try)
	}
	h.isTentative = o.isJob() || o.isCancellation
	if !h.isTentative {
		s.failTriesAgainst(h)
	}
}

func (s *session) failTriesAgainst(h *hold) {
	if len(s.tries) == 0 {
		return
	}
	if h.permit != nil {
		s.failTriesOfSemaphore(h.name)
	}
	for i, l := range h.locks {
		s.failTriesOfLock(h, l.name, Exclusive)
		if h.mode(i) == Exclusive {
			s.failTriesOfLock(h, l.name, Shared)
		}
	}
}

// failTriesOfLock spares a pending job unless the winner is a run, because its period could otherwise have no run.
func (s *session) failTriesOfLock(winner *hold, name string, mode Mode) {
	for try := range s.tries[name][tryKind{mode: mode}] {
		if winner.isJob || !try.isJob {
			s.tries.fail(try, heldInThisClient(name))
		}
	}
}

func heldInThisClient(name string) error {
	return &Error{Name: name, Kind: ErrInUse, Reason: "it is held elsewhere in this client"}
}

// failTriesOfSemaphore ends the tries that do not fit beside the session's valid permits.
func (s *session) failTriesOfSemaphore(name string) {
	taken := s.permits.taken[name]
	for wanted, tries := range s.tries[name] {
		if wanted.isPermit && taken > int64(wanted.room) {
			for try := range tries {
				s.tries.fail(try, &Error{Name: name, Kind: ErrInUse})
			}
		}
	}
}

// isHeldTentatively reports whether the lock's only user may never reach the program, so that tries must wait for it.
func (l *lock) isHeldTentatively() bool { return l.latestUser != nil && l.latestUser.isTentative }

// isHeldByRun reports whether the lock's user is a run of its job, which the cluster has confirmed.
func (l *lock) isHeldByRun() bool {
	return l.latestUser != nil && l.latestUser.isJob && !l.latestUser.isTentative
}

// onRunConfirmed gives a job's guard to the program. It takes the mutex.
func (h *hold) onRunConfirmed() {
	s := h.session
	s.enter()
	defer s.mu.Unlock()
	h.isTentative = false
	h.isJob = true
	s.failTriesAgainst(h)
	s.settle()
}
