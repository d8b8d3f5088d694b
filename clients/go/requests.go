package plumeria

import "example.org/plumeria/clients/go/internal/wire"

// nextRequest builds the lock's next request just before it is sent. That way, a release and a local waiter's acquire
// are merged into one request, and a waiter that gives up early costs nothing.
func (l *lock) nextRequest() *request {
	step, _ := l.nextStep()
	if step == nil {
		return nil
	}
	l.hasPendingRequest = true
	return step(l)
}

// nextStep returns the method that builds the next request, or nil if none is needed.
func (l *lock) nextStep() (func(*lock) *request, priority) {
	switch w := l.front(); {
	case l.hasPendingRequest:
	case l.isReleasing:
		// Only a single acquire may follow an unanswered release. A lock set could overtake the release and end its grant,
		// and other requests are too rare to be worth hurrying.
		isIdle := l.tokenToRelease == 0 && l.grant == nil && l.place.number == 0 && !l.hasClaims
		if isIdle && w != nil && !w.isSet() {
			return (*lock).acquire, asking
		}
	case l.tokenToRelease != 0:
		return (*lock).release, freeing
	case l.grant != nil:
		if l.grant.mustDowngrade && l.grant.token > l.forcedToken {
			return (*lock).downgrade, freeing
		}
	case l.hasClaims:
		return (*lock).claim, asking
	case l.place.number != 0:
		if !l.isQueuedAcquireNeeded() {
			return (*lock).cancel, freeing
		}
		if l.place.isStale {
			return (*lock).repeat, repeating
		}
	case w == nil:
	case !w.isSet():
		return (*lock).acquire, asking
	case w.isSetReadyToSend():
		return (*lock).acquireAll, asking
	}
	return nil, notDue
}

// isQueuedAcquireNeeded reports whether the first waiter needs the queued acquire. An exclusive grant is not
// useful for a shared waiter, because it would keep other sessions out.
func (l *lock) isQueuedAcquireNeeded() bool {
	switch w := l.front(); {
	case w == nil:
		return false
	case w.isSet() || l.place.isSet:
		return w.number == l.place.number
	default:
		return w.wants[0].mode == l.place.mode
	}
}

// ask assigns a request number to a command. The lock is settled once the outcome has been handled.
func (l *lock) ask(command wire.Command, handle func(number uint64, outcome wire.Outcome)) *request {
	command.Name = l.name
	return l.session.outbox.number(command, func(number uint64, outcome wire.Outcome) {
		l.hasPendingRequest = false
		handle(number, outcome)
		l.session.settle(l)
	})
}

func (l *lock) acquire() *request {
	mode := l.front().wants[0].mode
	return l.ask(wire.Command{Kind: wire.Acquire, Mode: mode.wire()}, func(number uint64, outcome wire.Outcome) {
		l.onAcquire(place{number: number, mode: mode}, outcome)
		l.rejectWaiters(outcome)
	})
}

func (l *lock) acquireAll() *request {
	w := l.front()
	command := wire.Command{Kind: wire.AcquireAll}
	for _, want := range w.wants {
		want.lock.hasPendingRequest = true
		command.Set = append(command.Set, wire.Wanted{Name: want.lock.name, Mode: want.mode.wire()})
	}
	r := l.session.outbox.number(command, func(number uint64, outcome wire.Outcome) {
		for _, want := range w.wants {
			want.lock.hasPendingRequest = false
			want.lock.onAcquire(place{number: number, mode: want.mode, isSet: true}, outcome)
			l.session.markDirty(want.lock)
		}
		if err := rejectionError(w.wants[0].lock.name, outcome); err != nil {
			w.finish(err)
		}
		l.session.settle()
	})
	w.number = r.Number
	return r
}

// repeat resends a queued acquire under its original number, to learn its state (L11).
func (l *lock) repeat() *request {
	l.place.isStale = false
	asked := l.place
	command := wire.Command{Kind: wire.Acquire, Name: l.name, Mode: asked.mode.wire()}
	answered := func(_ uint64, outcome wire.Outcome) {
		l.hasPendingRequest = false
		// After a refusal, the acquire may still be queued or granted. A cancel takes care of either.
		if rejectionError(l.name, outcome) == nil {
			l.onAcquire(asked, outcome)
		}
		l.rejectWaiters(outcome)
		l.session.settle(l)
	}
	return &request{Number: asked.number, Command: command, onOutcome: answered}
}

// onAcquire handles the outcome of an acquire. Any outcome not listed here leaves the session out of the queue, and the
// waiters request the lock again.
func (l *lock) onAcquire(asked place, outcome wire.Outcome) {
	l.place = place{}
	switch outcome.Kind {
	case wire.Granted:
		l.onGranted(asked, outcome.Token, outcome.OthersWaiting)
	case wire.Queued:
		l.place = asked
	case wire.AlreadyHeld:
		// The client does not know about this grant, so it releases it unused.
		l.tokenToRelease = outcome.Token
	}
}

// rejectWaiters fails all waiters if the outcome is a refusal.
func (l *lock) rejectWaiters(outcome wire.Outcome) {
	if err := rejectionError(l.name, outcome); err != nil {
		for w := l.front(); w != nil; w = l.front() {
			w.finish(err)
		}
	}
}

// cancel leaves the server's queue, or ends the grant if the lock was granted in the meantime (L12).
func (l *lock) cancel() *request {
	asked := l.place
	l.place = place{}
	return l.ask(wire.Command{Kind: wire.Cancel, Acquire: asked.number}, func(uint64, wire.Outcome) {})
}

// release gives up the grant, and rejoins the queue in the same request if a local user is waiting.
func (l *lock) release() *request {
	if t := l.session.transfers[l]; t != nil && t.token == l.tokenToRelease {
		return l.transfer(t)
	}
	command := wire.Command{Kind: wire.Release, Token: l.tokenToRelease}
	mode := Exclusive
	if w := l.front(); w != nil && !w.isSet() && l.grant == nil && l.place.number == 0 {
		mode = w.wants[0].mode
		command.Requeues = true
		command.Mode = mode.wire()
	} else if command.Token > l.forcedToken {
		return l.releasePlainly(command)
	}
	return l.ask(command, func(number uint64, outcome wire.Outcome) {
		if outcome.Kind == wire.LimitReached || outcome.Kind == wire.Denied {
			// The server executed nothing. It denies only the requeue, never the release.
			l.rejectWaiters(outcome)
			return
		}
		l.onReleased(command.Token)
		if outcome.Kind == wire.Released && outcome.Requeued != nil {
			l.onAcquire(place{number: number, mode: mode}, *outcome.Requeued)
		}
	})
}

// releasePlainly lets the next acquire follow without waiting for the response, since a plain release cannot be
// rejected (L13).
func (l *lock) releasePlainly(command wire.Command) *request {
	command.Name = l.name
	l.hasPendingRequest = false
	l.isReleasing = true
	l.onReleased(command.Token)
	return l.session.outbox.number(command, func(uint64, wire.Outcome) {
		l.isReleasing = false
		// An acquire that overtook the release may have reported the grant again.
		l.onReleased(command.Token)
		l.session.settle(l)
	})
}

func (l *lock) onReleased(token uint64) {
	if token > l.releasedToken {
		l.releasedToken = token
	}
	if l.tokenToRelease == token {
		l.tokenToRelease = 0
	}
}

func (l *lock) downgrade() *request {
	g := l.grant
	return l.ask(wire.Command{Kind: wire.Downgrade, Token: g.token}, func(_ uint64, outcome wire.Outcome) {
		switch outcome.Kind {
		case wire.Downgraded:
			g.mode = Shared
			g.mustDowngrade = false
			if g.demand == demandShare {
				g.demand = demandNothing
			}
		default:
			// The server does not know about the grant, so an operator must have forcibly released it.
			l.onForced(g.token)
		}
	})
}
