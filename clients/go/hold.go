package plumeria

import (
	"container/list"
	"context"
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// hold is one use of a lock, a lock set or a permit. The session's mutex guards it.
type hold struct {
	session *session
	name    string
	token   uint64
	locks   []*lock
	permit  *permit
	isHook  bool

	// Why the hold is invalid, or nil. It never becomes valid again (L10).
	err error
	// Entry in the session's list of holds. Nil when the hold does not count as a user any more.
	entry *list.Element
	// Monotonic time until which the user may rely on the grant, even if the hold is invalid (L28).
	promised time.Duration
	// Made at the first call of Context.
	context context.Context
	// Cancel the contexts that end with the hold.
	cancels []*context.CancelFunc
}

// Name returns the name of the lock or semaphore. For a lock set, it is the smallest name.
func (h *hold) Name() string { return h.name }

// Token returns the fencing token. A later grant has a greater one. Send it with each write, and let
// the resource refuse smaller tokens. Users of one cached grant share its token.
func (h *hold) Token() uint64 { return h.token }

// Context returns a context that is cancelled when the guard is lost or released. A loss cancels it
// before another client can get the lock. It does not depend on the context of the acquire.
func (h *hold) Context() context.Context {
	h.session.enter()
	defer h.session.mu.Unlock()
	if h.context == nil {
		ctx, cancel := context.WithCancel(context.Background())
		h.context = leaseContext{ctx, h.session}
		h.cancelAtEnd(&cancel)
	}
	return h.context
}

// leaseContext reads the clocks when it is checked. After a pause of the process, the user's
// goroutine can run before the timer that ends the lease.
type leaseContext struct {
	context.Context
	session *session
}

func (c leaseContext) Err() error {
	c.session.enter()
	c.session.mu.Unlock()
	return c.Context.Err()
}

// Err returns nil while the guard is valid. Afterwards it returns an error that matches [ErrLost] or
// [ErrReleased]. A nil result promises nothing about the future.
func (h *hold) Err() error {
	h.session.enter()
	defer h.session.mu.Unlock()
	return h.err
}

// ValidFor returns the time for which no conflicting grant follows, even if the lease is not renewed.
// It is 0 if the guard is invalid. Use it as the timeout of a write to a resource that cannot check
// tokens. The client keeps this promise until the guard is released, even in [Client.Close].
func (h *hold) ValidFor() time.Duration {
	s := h.session
	s.enter()
	defer s.mu.Unlock()
	if h.err != nil {
		return 0
	}
	left := s.lease.left(s.now)
	h.promised = longer(h.promised, s.now.mono+left)
	return left
}

// Release ends the use without waiting for a server. It returns an error that matches [ErrLost] if the
// guard became invalid before. Further calls do nothing and return the same result.
func (h *hold) Release() error {
	s := h.session
	s.enter()
	defer s.mu.Unlock()
	h.release()
	s.settle()
	if h.err == errReleased {
		return nil
	}
	return h.err
}

var errReleased error = &Error{Kind: ErrReleased}

func (s *session) begin(h *hold) {
	h.session, h.entry = s, s.holds.PushBack(h)
}

func (h *hold) uses(l *lock) bool {
	for _, own := range h.locks {
		if own == l {
			return true
		}
	}
	return false
}

func (h *hold) invalidate(err error) {
	if h.err == nil {
		h.err = err
		for _, cancel := range h.cancels {
			(*cancel)()
		}
	}
}

// release stops counting the hold as a user. The caller must settle the session.
func (h *hold) release() {
	s := h.session
	h.invalidate(errReleased)
	if h.entry == nil {
		return
	}
	s.holds.Remove(h.entry)
	h.entry = nil
	for _, l := range h.locks {
		l.users--
		l.isExclusive = l.isExclusive && l.users > 0
		s.onUsed(l)
		s.touch(l)
	}
	if h.permit != nil {
		h.permit.abandon()
	}
}

// lose invalidates the selected holds. Their grants serve no further user, and go back when each user
// has released its hold or its promise has ended (L10, L28). A permit goes back only by its release.
func (s *session) lose(cause error, reason string, selects func(*hold) bool) {
	for entry := s.holds.Front(); entry != nil; {
		h := entry.Value.(*hold)
		entry = entry.Next()
		if h.err != nil || !selects(h) {
			continue
		}
		h.invalidate(&Error{Name: h.name, Kind: ErrLost, Reason: reason, also: cause})
		for _, l := range h.locks {
			l.grant.isSpent = true
		}
		switch {
		case h.permit != nil:
			// L34
		case h.promised <= s.now.mono:
			h.release()
		default:
			s.after(h.promised-s.now.mono, h.release)
		}
	}
}

// force invalidates holds that an operator has ended. The server blocks their locks for the current
// lease, so their users get that time to stop (L23).
func (s *session) force(selects func(*hold) bool) {
	s.lose(nil, "an operator took it by force", func(h *hold) bool {
		isForced := selects(h)
		if isForced {
			h.promised = s.lease.deadline()
		}
		return isForced
	})
}

func everyHold(*hold) bool { return true }

// cancelAtEnd calls cancel when the hold becomes invalid.
func (h *hold) cancelAtEnd(cancel *context.CancelFunc) {
	h.cancels = append(h.cancels, cancel)
	if h.err != nil {
		(*cancel)()
	}
}

// run calls work with a context that ends with ctx or with the hold.
func (h *hold) run(ctx context.Context, work func(context.Context) error) error {
	// Before the mutex, because ctx can be the context of another guard.
	ctx, cancel := context.WithCancel(ctx)
	s := h.session
	s.enter()
	h.cancelAtEnd(&cancel)
	s.mu.Unlock()
	defer func() {
		cancel()
		s.mu.Lock()
		defer s.mu.Unlock()
		h.cancels = without(h.cancels, &cancel)
	}()
	return work(leaseContext{ctx, s})
}

// withLoss returns an error that matches both the error of some work and the loss of its lock.
func withLoss(err, loss error) error {
	var lost *Error
	switch {
	case !errors.As(loss, &lost):
		return err
	case err == nil:
		return loss
	}
	return &Error{Name: lost.Name, Kind: ErrLost, Reason: lost.Reason + "; the work returned: " + err.Error(), also: err}
}

// ask makes a call about the grant. It ends with ctx or with the hold.
func ask[T any](ctx context.Context, h *hold, c wire.Call[T]) (answer T, err error) {
	err = h.run(ctx, func(ctx context.Context) error {
		answer, err = call(ctx, h.session, c)
		return err
	})
	if err != nil && h.Err() != nil {
		err = h.Err()
	}
	return answer, err
}
