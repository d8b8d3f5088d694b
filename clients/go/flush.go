package plumeria

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"runtime/debug"
	"time"
)

const (
	// Number of hooks that run concurrently: enough to overlap their waits without overloading a data store.
	concurrentFlushesMax = 32
	// The delay after a failed hook doubles with each consecutive failure.
	flushPauseMin = 50 * time.Millisecond
	flushPauseMax = 5 * time.Second
)

// Revocation tells the revoke hook which lock the client is about to give back.
type Revocation struct {
	// Name is the lock's name.
	Name string
	// Token is the grant's fencing token.
	Token uint64
	// Mode is the mode in which the session holds the lock.
	Mode Mode
	// KeepsShared is true if the session will keep the lock in shared mode.
	KeepsShared bool

	hold *hold
}

// ValidFor returns how long the hook may keep writing, like [Guard.ValidFor].
func (r *Revocation) ValidFor() time.Duration { return r.hold.ValidFor() }

// flush releases or downgrades the grant. If the grant was used, the revoke hook must succeed first (L17).
func (l *lock) flush(keepsShared bool) {
	s := l.session
	if s.config.OnRevoke == nil || !l.grant.isUsed() {
		l.onFlushed(keepsShared)
		return
	}
	l.isFlushing = true
	s.flushes = append(s.flushes, flush{l, l.grant, keepsShared})
	if s.flushers < concurrentFlushesMax {
		s.flushers++
		go s.runFlushes()
	}
}

func (l *lock) onFlushed(keepsShared bool) {
	if keepsShared {
		l.grant.mustDowngrade = true
		l.grant.hookFailures = 0
	} else {
		l.endTrial(false)
		l.grant, l.tokenToRelease = nil, l.grant.token
	}
}

// flush is a revoke hook call that has not started yet. A lock has at most one.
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

// replaceWaitingFlushers starts more hooks if the running ones make no progress. They may be waiting for locks whose
// own hooks are still queued, so each waiting goroutine raises the limit by one.
func (s *session) replaceWaitingFlushers() {
	flushersMax := concurrentFlushesMax + s.waitingCount
	for queued := len(s.flushes); !s.hasFlushed && queued > 0 && s.flushers < flushersMax; queued-- {
		s.flushers++
		go s.runFlushes()
	}
	s.hasFlushed = false
}

// runFlush unlocks the session while the hook runs. The hook has a hold like any other user, so the same events cancel
// its context. However a flush is interrupted, settling the lock restarts it if it is still needed.
func (s *session) runFlush(f flush) {
	l := f.lock
	g := f.grant
	resume := func() {
		l.isFlushing = false
		s.settle(l)
	}
	if !s.isLive || l.grant != g || g.token <= l.forcedToken {
		resume()
		return
	}
	h := new(hold)
	h.add(l, g.mode)
	l.users++
	s.begin(h, options{isFromHook: true, allowedWarnings: allowsNoTable})
	revocation := &Revocation{Name: l.name, Token: g.token, Mode: g.mode, KeepsShared: f.keepsShared, hold: h}
	s.mu.Unlock()

	ctx, cancel := context.WithTimeout(h.Context(), s.config.FlushTimeout)
	result := make(chan error, 1)
	go callHook(leaseContext{context.WithValue(ctx, hookKey{s}, l), h}, s.config.OnRevoke, revocation, result)
	err := <-result
	cancel()
	if err != nil {
		s.client.warn("plumeria: the revoke hook for %q failed; the client keeps the lock and tries again: %v",
			l.name, err)
	}

	s.enter()
	s.hasFlushed = true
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
	g.hookFailures++
	s.after(exponentialBackoff(flushPauseMin, g.hookFailures-1, flushPauseMax), resume)
}

// callHook needs its own goroutine, because the hook may exit it, for example through t.Fatal.
func callHook(ctx context.Context, hook func(context.Context, *Revocation) error, r *Revocation, result chan<- error) {
	err := errHookExited
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v\n%s", cause, debug.Stack())
		}
		result <- err
	}()
	err = hook(ctx, r)
}

var errHookExited = errors.New("the hook exited without returning")

// hookKey is the context key for the lock that a revoke hook is flushing.
type hookKey struct{ session *session }

// lockOfHook returns the lock whose hook ctx belongs to, or nil. The caller must not hold the mutex.
func (s *session) lockOfHook(ctx context.Context) *lock {
	if s.config.OnRevoke == nil {
		return nil
	}
	l, _ := ctx.Value(hookKey{s}).(*lock)
	return l
}

// isCalledFromHook reports whether the caller is a revoke hook, given the result of lockOfHook. While the client is
// closing, only hooks may acquire locks, so a hook that uses its own context is then recognised by its stack.
func (s *session) isCalledFromHook(flushed *lock) bool {
	return flushed != nil || s.acquireError != nil && s.flushers > 0 && isInHook()
}

func isInHook() bool {
	wanted := runtime.FuncForPC(reflect.ValueOf(callHook).Pointer()).Name()
	callers := make([]uintptr, 512)
	for frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers)]); ; {
		if frame, hasMore := frames.Next(); frame.Function == wanted || !hasMore {
			return frame.Function == wanted
		}
	}
}

// waitsForHookOf reports whether the lock can only become free after the hook for flushed has returned.
func (l *lock) waitsForHookOf(flushed *lock, visited map[*lock]bool) bool {
	if !l.isFlushing || visited[l] {
		return false
	}
	visited[l] = true
	for _, w := range l.hookWaiters {
		for _, want := range w.wants {
			if !w.isOver && want.lock.waitsForHookOf(flushed, visited) {
				return true
			}
		}
	}
	return l == flushed
}

// exponentialBackoff doubles first the given number of times, and caps the result at limit.
func exponentialBackoff(first time.Duration, times int, limit time.Duration) time.Duration {
	for ; times > 0 && first < limit; times-- {
		first *= 2
	}
	return min(first, limit)
}
