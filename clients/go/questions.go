package plumeria

import (
	"context"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Only a lock's holder knows whether it is using the lock or merely caching it, so a try asks the holder through the
// primary (L45). If the answer is yes, the try fails. No can also mean "unknown", so the try then acquires the lock as
// usual.

const (
	// Maximum time that the first question may delay the acquire. Only the acquire can reveal a hung primary, and an
	// unresponsive holder must not make a try take twice as long.
	firstQuestionMax = 10 * time.Millisecond
	// Initial delay between a queued try's questions. It doubles after each "no", up to tryWait.
	questionPause = time.Millisecond
	// For a try that succeeds, the first question only adds latency, so a session skips it after this many consecutive
	// successes.
	successesToSkip = 8
)

// askBeforeQueueing returns an error if another session is using one of the locks. It locks the mutex.
func (s *session) askBeforeQueueing(ctx context.Context, wanted []wantedLock) error {
	if ctx.Err() != nil || s.skipsFirstQuestion(wanted) {
		return nil
	}
	// If ctx were the parent, the timer's goroutine would call its methods, and a panic there would be fatal (C12).
	limited, cancel := context.WithTimeout(s.context, firstQuestionMax)
	defer cancel()
	if s.isUsedElsewhere(limited, wanted) {
		s.successfulTries.Store(0)
		return inUseElsewhere(wanted)
	}
	return nil
}

// skipsFirstQuestion reports whether asking would not save a request, because the session is closing, already holds or
// is waiting for one of the locks, or expects the try to succeed. It locks the mutex.
func (s *session) skipsFirstQuestion(wanted []wantedLock) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, one := range wanted {
		l := s.locks[one.name]
		if l != nil && (l.grant != nil || l.waiters.Len() > 0) || len(s.staleSections[one.name]) > 0 {
			return true
		}
	}
	return s.acquireError != nil || s.successfulTries.Load() >= successesToSkip
}

func (s *session) countTry(hasSucceeded bool) {
	if hasSucceeded {
		s.successfulTries.Add(1)
	} else {
		s.successfulTries.Store(0)
	}
}

// beginAsking makes a queued try keep asking until its wait ends, because the lock may pass to an earlier waiter, or a
// holder may start using it. It may be called once for each lock in a set.
func (w *waiter) beginAsking() {
	if w.options.isJob() {
		// For a job, the poller asks the questions.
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
			if sleep(ctx, exponentialBackoff(questionPause, noes, tryWait)); ctx.Err() != nil {
				return
			}
		}
		s.enter()
		defer s.mu.Unlock()
		w.finish(inUseElsewhere(wanted))
		s.settle()
	}()
}

// isUsedElsewhere asks the primary once, and treats any failure as "no". It locks the mutex.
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

// answer returns the numbers of the questions whose locks the application is using. An acquisition ends under the
// mutex, before the application can notice, so if it releases a lock and then tells another client, that client's try
// is never told that the lock is in use.
func (s *session) answer(questions []wire.Question) (inUse []uint64) {
	for _, q := range questions {
		l := s.locks[q.Name]
		if q.Session == s.id && l != nil && l.hasConflictingUser(modeOf(q.Mode)) && l.isUsedByApplication() {
			inUse = append(inUse, q.Number)
		}
	}
	return inUse
}

// isUsedByApplication reports whether the application has a valid guard for the lock.
func (l *lock) isUsedByApplication() bool {
	if l.latestUser != nil && l.latestUser.isUsedByApplication() {
		return true
	}
	return l.session.firstNonHookHold(func(h *hold) bool { return h.uses(l) && h.isUsedByApplication() }) != nil
}

// isUsedByApplication reports whether the hold is valid and in the application's hands.
func (h *hold) isUsedByApplication() bool {
	return h.err == nil && !h.isUnused && h.session.isLive && h.remaining() > 0
}
