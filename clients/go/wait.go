package plumeria

import (
	"context"
	"time"
)

const (
	// How long a try waits once the server has queued it, unless a holder reports that the lock is in use. That is long
	// enough to obtain a lock that is merely cached.
	tryWait = 100 * time.Millisecond
	// How long a try or query waits for a primary. The timeout is extended if the cluster is slow.
	answerWait = 5 * time.Second
)

// wait connects a waiting goroutine with the session. The session's mutex guards it.
type wait struct {
	done chan struct{}
	// Receives a value when the lock is known to be in use. Nil unless this is a try.
	inUse chan struct{}
	// How long a try then waits for the holder.
	holderWait time.Duration
	isOver     bool
	// The result: one of the two is set when the wait is over.
	hold *hold
	err  error
}

func newWait(isTry bool) wait {
	w := wait{done: make(chan struct{})}
	if isTry {
		w.inUse = make(chan struct{}, 1)
		w.holderWait = tryWait
	}
	return w
}

// onInUse starts a try's final wait. It may be called once for each lock in a set.
func (w *wait) onInUse() {
	select {
	case w.inUse <- struct{}{}:
	default:
	}
}

// end completes the wait, and returns false if it had already ended.
func (w *wait) end(err error) bool {
	if w.isOver {
		return false
	}
	w.isOver = true
	w.err = err
	close(w.done)
	return true
}

// await unlocks the session while it waits. When it returns, the wait is over, and finish has removed it from the
// queues. See options for tryDeadline.
func (s *session) await(ctx context.Context, name string, w *wait, tryDeadline time.Duration, hasSeenInUse func() bool,
	finish func(error)) {
	reason := errInterrupted
	s.waitingCount++
	// One of ctx's methods may panic or exit the goroutine, in which case the caller must end up holding nothing (C12).
	defer func() {
		s.waitingCount--
		if finish(reason); reason == errInterrupted && w.hold != nil {
			w.hold.release()
		}
		s.settle()
	}()
	// Only a try has a deadline. Until then, it repeats its final wait unless a primary was responding throughout.
	deadline := max(s.now.mono+s.timeout(answerWait), tryDeadline)
	ended := s.waitUnlocked(ctx, w, deadline)
	for wasServed := true; ended == nil && !w.isOver && s.now.mono < deadline && !(wasServed && s.isServed()); {
		if wasServed = s.isServed(); hasSeenInUse() {
			w.onInUse()
		}
		ended = s.waitUnlocked(ctx, w, deadline)
	}
	reason = s.reasonToGiveUp(name, w, hasSeenInUse, ended)
}

// reasonToGiveUp turns the result of waitUnlocked into an error. It reports "in use" only if a server or a local user
// has said so (L18, C6).
func (s *session) reasonToGiveUp(name string, w *wait, hasSeenInUse func() bool, ended error) error {
	switch {
	case w.isOver:
		return nil
	case !s.isServed():
		return s.client.unavailable(name, ended)
	case hasSeenInUse() && ended == nil:
		return &Error{Name: name, Kind: ErrInUse}
	case hasSeenInUse():
		return endedInUse(name, ended, "it is in use; retry later, or wait longer")
	case ended == context.Canceled:
		return &Error{Name: name, Kind: ended}
	}
	return s.client.unavailable(name, ended)
}

// endedInUse returns the error for a wait whose context ended while another user held the lock.
func endedInUse(name string, ended error, reason string) error {
	err := &Error{Name: name, Kind: ended, Reason: reason}
	if ended == context.DeadlineExceeded {
		err.alsoMatches = ErrInUse
	}
	return err
}

// waitUnlocked waits with the session unlocked, and returns ctx.Err(). The monotonic deadline applies only to a try.
func (s *session) waitUnlocked(ctx context.Context, w *wait, deadline time.Duration) error {
	began := s.now.mono
	inUse := w.inUse
	limit := deadline - s.now.mono
	roundTripMax := s.timeout(time.Second)
	s.mu.Unlock()
	defer s.enter()
	var timeout <-chan time.Time
	if inUse != nil {
		timeout = time.After(limit)
	}
	for {
		select {
		case <-inUse:
			// Assume that the other client's release takes as long as this client's request did.
			timeout = time.After(w.holderWait + min(s.config.clock().mono-began, roundTripMax))
			inUse = nil
			continue
		case <-w.done:
		case <-ctx.Done():
		case <-timeout:
		}
		// Call this before relocking the mutex, because a guard's context locks it too.
		return ctx.Err()
	}
}
