package plumeria

import (
	"context"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Only the holder of a lock knows whether it uses the lock or merely caches it, so a try asks the holder through the
// primary (L45). A yes ends the try. A no also stands for "unknown", so the try then acquires the lock as usual.

const (
	// Longest time for which the first question delays the acquire. Only the acquire can show that the primary hangs,
	// and a silent holder must not double the time of a try.
	firstQuestionMax = 10 * time.Millisecond
	// First pause between the questions of a queued try. It doubles after each no, up to tryWait.
	questionPause = time.Millisecond
	// The first question only delays a try that succeeds, so a session skips it after this many successes in a row.
	successesToSkip = 8
)

// askBeforeQueueing returns an error if another session uses one of the locks. It takes the mutex.
func (s *session) askBeforeQueueing(ctx context.Context, wanted []wantedLock) error {
	if ctx.Err() != nil || s.skipsFirstQuestion(wanted) {
		return nil
	}
	// With ctx as the parent, the timer's goroutine would call its methods, and a panic there would be fatal (C12).
	limited, cancel := context.WithTimeout(s.context, firstQuestionMax)
	defer cancel()
	if s.isUsedElsewhere(limited, wanted) {
		s.successfulTries.Store(0)
		return inUseElsewhere(wanted)
	}
	return nil
}

// skipsFirstQuestion reports whether a question would save no request, because the session is closing, already has
// or wants one of the locks, or expects the try to succeed. It takes the mutex.
func (s *session) skipsFirstQuestion(wanted []wantedLock) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range wanted {
		l := s.locks[one.name]
		if l != nil && (l.grant != nil || l.waiters.Len() > 0) || len(s.staleSections[one.name]) > 0 {
			return true
		}
	}
	return s.refusesUsers != nil || s.successfulTries.Load() >= successesToSkip
}

func (s *session) countTry(hasSucceeded bool) {
	if hasSucceeded {
		s.successfulTries.Add(1)
	} else {
		s.successfulTries.Store(0)
	}
}

// beginAsking makes a queued try ask until its wait is over, because the lock can pass to an earlier waiter, and a
// holder can begin to use it. Each lock of a set can call it.
func (w *waiter) beginAsking() {
	if w.options.isJob() {
		// Its looks ask the questions.
		close(w.queued)
		return
	} else if w.stopAsking != nil {
		return
	}
	s := w.session
	wanted := w.wanted()
	ctx, cancel := context.WithCancel(s.context)
	w.stopAsking = cancel
	go func() {
		for noes := 0; !s.isUsedElsewhere(ctx, wanted); noes++ {
			if sleep(ctx, doubled(questionPause, noes, tryWait)); ctx.Err() != nil {
				return
			}
		}
		s.enter()
		defer s.mu.Unlock()
		w.finish(inUseElsewhere(wanted))
		s.settle()
	}()
}

// isUsedElsewhere asks the primary once. Every failure counts as no. It takes the mutex.
func (s *session) isUsedElsewhere(ctx context.Context, wanted []wantedLock) bool {
	s.mu.Lock()
	k := s.link
	s.mu.Unlock()
	if k == nil || ctx.Err() != nil {
		return false
	}
	locks := make([]wire.Wanted, len(wanted))
	for i, one := range wanted {
		locks[i] = wire.Wanted{Name: one.name, Mode: one.mode.wire()}
	}
	isInUse, err := callOnce(ctx, k, questionCall, func(bool) wire.Call[bool] { return wire.IsInUse(s.id, locks) })
	return err == nil && isInUse
}

// answer returns the numbers of the questions whose locks the program uses. An acquisition ends under the mutex, before
// the program can notice. So if the program releases a lock and then tells another client, that client's try gets no
// yes.
func (s *session) answer(questions []wire.Question) (inUse []uint64) {
	for _, q := range questions {
		l := s.locks[q.Name]
		if q.Session == s.id && l != nil && l.isUsedAgainst(modeOf(q.Mode)) && l.isUsedByProgram() {
			inUse = append(inUse, q.Number)
		}
	}
	return inUse
}

// isUsedByProgram reports whether the program has a valid guard of the lock.
func (l *lock) isUsedByProgram() bool {
	if l.latestUser != nil && l.latestUser.isUsedByProgram() {
		return true
	}
	return l.session.firstUser(func(h *hold) bool { return h.uses(l) && h.isUsedByProgram() }) != nil
}

// isUsedByProgram reports whether the program has the hold, and the hold is valid.
func (h *hold) isUsedByProgram() bool {
	return h.err == nil && !h.isUnused && h.session.isLive && h.left() > 0
}
