package plumeria

import (
	"context"
	"time"
)

const (
	// Hooks that run at the same time. Enough to overlap their waits without overloading a store.
	flushesAtOnce = 32
	// The pause after a failed hook doubles with each failure in a row.
	flushPauseMin = 50 * time.Millisecond
	flushPauseMax = 5 * time.Second
)

// Revocation tells the flush hook which lock the client gives back.
type Revocation struct {
	// Name of the lock.
	Name string
	// Token is the fencing token of the grant.
	Token uint64
	// Mode in which the session holds the lock.
	Mode Mode
	// KeepsShared is true if the session keeps the lock as a shared one.
	KeepsShared bool

	hold *hold
}

// ValidFor returns the time for which the hook may write, like [Guard.ValidFor].
func (r *Revocation) ValidFor() time.Duration { return r.hold.ValidFor() }

// flush releases or downgrades the grant, after the hook has succeeded if the grant was used (L17).
func (l *lock) flush(keepsShared bool) {
	s := l.session
	if s.config.OnRevoke == nil || !l.grant.isUsed {
		l.onFlushed(keepsShared)
		return
	}
	l.isFlushing = true
	s.flushes = append(s.flushes, flush{l, l.grant, keepsShared})
	if s.flushers < flushesAtOnce {
		s.flushers++
		go s.runFlushes()
	}
}

func (l *lock) onFlushed(keepsShared bool) {
	if keepsShared {
		l.grant.mustDowngrade, l.grant.failures = true, 0
	} else {
		l.endTrial(false)
		l.grant, l.toRelease = nil, l.grant.token
	}
}

// flush is a call of the hook that has not begun. A lock has at most one.
type flush struct {
	lock        *lock
	grant       *grant
	keepsShared bool
}

func (s *session) runFlushes() {
	s.enter()
	defer s.mu.Unlock()
	for len(s.flushes) > 0 {
		next := s.flushes[0]
		s.flushes = s.flushes[1:]
		s.runFlush(next)
	}
	s.flushers--
}

// runFlush unlocks the session while the hook runs. The hook has a hold like any user, so the same
// events end its context. Whatever stops a flush, settling the lock starts it again if it is still due.
func (s *session) runFlush(f flush) {
	l, g := f.lock, f.grant
	resume := func() {
		l.isFlushing = false
		s.settle(l)
	}
	if !s.isLive || l.grant != g || g.token <= l.forced {
		resume()
		return
	}
	h := &hold{name: l.name, token: g.token, locks: []*lock{l}, isHook: true}
	l.users++
	s.begin(h)
	revocation := &Revocation{Name: l.name, Token: g.token, Mode: g.mode, KeepsShared: f.keepsShared, hold: h}
	s.mu.Unlock()

	ctx, cancel := context.WithTimeout(h.Context(), s.config.FlushTimeout)
	err := s.config.OnRevoke(leaseContext{ctx, s}, revocation)
	cancel()
	if err != nil {
		s.config.Logf("plumeria: the flush hook of %q failed: %v", l.name, err)
	}

	s.enter()
	wasValid := h.err == nil
	h.release()
	if err == nil || !wasValid {
		if wasValid {
			l.onFlushed(f.keepsShared)
		}
		resume()
		return
	}
	s.flushError = err
	g.failures++
	s.after(doubled(flushPauseMin, g.failures-1, flushPauseMax), resume)
}

// doubled returns first, doubled this many times, but at most limit.
func doubled(first time.Duration, times int, limit time.Duration) time.Duration {
	for ; times > 0 && first < limit; times-- {
		first *= 2
	}
	return shorter(first, limit)
}
