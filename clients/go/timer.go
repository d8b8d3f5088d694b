package plumeria

import "time"

func (s *session) onTimer() {
	s.enter()
	defer s.mu.Unlock()
	s.runTimedWork()
	s.replaceWaitingFlushers()
}

// runTimedWork does all time-driven work, and schedules its next step. The caller must hold the mutex.
func (s *session) runTimedWork() {
	if s.endCause != nil {
		return
	}
	if s.link != nil {
		s.link.onTime()
	}
	s.watchHandles()
	s.evictIdle()
	s.cache.heat.onTime(s.now.mono)
	s.settle()
	s.hasContexts = s.hasContexts && s.holds.Len() > 0
	s.setTimer(s.maxSleep())
}

// setTimer schedules the next step of runTimedWork, after the usual interval or after a longer rest.
func (s *session) setTimer(rest time.Duration) {
	interval := min(s.config.Lease/20, 100*time.Millisecond)
	next := max(interval, rest)
	if k := s.link; k != nil && k.untilSuspect() > 0 {
		next = min(next, k.untilSuspect())
	}
	if s.isResting = next > interval; s.isLive {
		next = min(next, s.lease.remaining(s.now))
	}
	s.timer.Reset(next)
}

// maxSleep returns how long the timer can sleep before anything urgent is due, unless another goroutine enters the
// session.
func (s *session) maxSleep() time.Duration {
	// Timers stop while the machine sleeps, so cancelling a context soon after it wakes requires reading the clocks often.
	if s.hasContexts || s.flushers > 0 || s.cache.hot.Len() > 0 {
		return 0
	}
	// waitUntil only checks its deadline after each step.
	if s.acquireError != nil {
		return 0
	}
	now := s.now.mono
	rest := s.lease.length / 5
	if oldest := s.cache.explicit.Front(); oldest != nil {
		rest = min(rest, s.config.CacheIdle-(now-oldest.Value.(*lock).lastUsedAt))
	}
	if k := s.link; k != nil {
		if k.noticeDue != 0 {
			return 0
		}
		rest = min(rest, min(k.nextKeepAlive(), k.nextStatus())-now)
		if until := k.untilSilent(); until > 0 {
			rest = min(rest, until)
		}
		if until := k.untilSuspect(); until > 0 {
			return min(rest, until)
		}
		return min(rest, s.lease.tick())
	}
	return rest
}
