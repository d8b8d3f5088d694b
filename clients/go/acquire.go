package plumeria

import (
	"context"
	"errors"
	"sort"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"example.org/plumeria/clients/go/internal/wire"
)

// Mode is the way in which a lock is held. A Mode is also an [Option].
type Mode uint8

const (
	// Exclusive admits no other holder. It is the default.
	Exclusive Mode = iota
	// Shared admits other shared holders.
	Shared
)

func (m Mode) String() string {
	if m == Shared {
		return "shared"
	}
	return "exclusive"
}

func (m Mode) wire() wire.Mode {
	if m == Shared {
		return wire.Shared
	}
	return wire.Exclusive
}

func modeOf(mode wire.Mode) Mode {
	if mode == wire.Shared {
		return Shared
	}
	return Exclusive
}

func (m Mode) apply(o options) options {
	o.mode = m
	return o
}

// Option changes one acquire. It is a [Mode] or a [Caching].
type Option interface{ apply(options) options }

type options struct {
	mode    Mode
	caching Caching
}

// Guard is the use of a lock or of a lock set. Its methods are safe for concurrent use.
type Guard struct{ hold }

func (s *session) newGuard(locks []*lock) *Guard {
	guard := &Guard{hold{name: locks[0].name, token: locks[0].grant.token, locks: locks}}
	s.begin(&guard.hold)
	return guard
}

// Acquire waits for a lock until ctx ends. A cached lock needs no request. Waiters are served in
// their order, and a wait outlasts a fail-over or the loss of the session.
//
// Locks are not reentrant. Goroutines of one client exclude each other like separate programs.
func (c *Client) Acquire(ctx context.Context, name string, options ...Option) (*Guard, error) {
	return c.acquireOne(ctx, name, options, false)
}

// TryAcquire is like [Client.Acquire], but returns [ErrInUse] instead of waiting for another user.
// It revokes a lock that another client only caches, and waits 100 ms for it. If no primary reports
// the state of the lock within 5 s, the error is [ErrUnavailable].
func (c *Client) TryAcquire(ctx context.Context, name string, options ...Option) (*Guard, error) {
	return c.acquireOne(ctx, name, options, true)
}

// Do acquires a lock, calls work and releases the lock. The context of work ends with ctx, and when
// the lock is lost. After a loss, the error matches [ErrLost] as well as the error of work.
func (c *Client) Do(ctx context.Context, name string, work func(context.Context, *Guard) error,
	options ...Option) (err error) {
	guard, err := c.Acquire(ctx, name, options...)
	if err != nil {
		return err
	}
	defer func() { err = withLoss(err, guard.Release()) }()
	return guard.run(ctx, func(ctx context.Context) error { return work(ctx, guard) })
}

// AcquireAll acquires 1 to 64 locks in one step. It holds none of them while it waits, so two sets
// never wait for each other. All locks have the same token, and the guard is lost if one of them is.
func (c *Client) AcquireAll(ctx context.Context, locks map[string]Mode, caching ...Caching) (*Guard, error) {
	if len(locks) == 0 || len(locks) > wire.SetMax {
		return nil, invalid("a lock set has 1 to %d locks, this one has %d", wire.SetMax, len(locks))
	}
	chosen := c.config.Caching
	if len(caching) > 0 {
		chosen = caching[len(caching)-1]
	}
	wanted := make([]wantedLock, 0, len(locks))
	for name, mode := range locks {
		wanted = append(wanted, wantedLock{name, mode})
	}
	sort.Slice(wanted, func(i, j int) bool { return wanted[i].name < wanted[j].name })
	return c.acquire(ctx, wanted, chosen, false)
}

type wantedLock struct {
	name string
	mode Mode
}

func (c *Client) acquireOne(ctx context.Context, name string, given []Option, isTry bool) (*Guard, error) {
	chosen := options{caching: c.config.Caching}
	for _, option := range given {
		chosen = option.apply(chosen)
	}
	return c.acquire(ctx, []wantedLock{{name, chosen.mode}}, chosen.caching, isTry)
}

func (c *Client) acquire(ctx context.Context, wanted []wantedLock, caching Caching, isTry bool) (*Guard, error) {
	if err := caching.check(); err != nil {
		return nil, err
	}
	for _, one := range wanted {
		if err := checkName(one.name); err != nil {
			return nil, err
		}
		if one.mode > Shared {
			return nil, invalid("%d is not a value of Mode", one.mode)
		}
	}
	return withSession(ctx, c, func(s *session) (*Guard, error) { return s.acquire(ctx, wanted, caching, isTry) })
}

func checkName(name string) error {
	switch {
	case name == "" || len(name) > nameMaxBytes:
		return invalid("a name has 1 to %d bytes, this one has %d", nameMaxBytes, len(name))
	case !utf8.ValidString(name):
		return invalid("the name %q is not UTF-8", name)
	case strings.IndexFunc(name, unicode.IsControl) >= 0:
		return invalid("the name %q has a control character", name)
	}
	return nil
}

func (s *session) acquire(ctx context.Context, wanted []wantedLock, caching Caching, isTry bool) (*Guard, error) {
	s.enter()
	defer s.mu.Unlock()
	if s.refusesUsers != nil {
		return nil, s.refusesUsers
	}
	name, mode := wanted[0].name, wanted[0].mode
	if l := s.locks[name]; l != nil && len(wanted) == 1 && s.isLive {
		if l.waiters.Len() == 0 && l.admits(mode) && l.grant.demand == demandNothing {
			l.startUse(mode, caching)
			return s.newGuard([]*lock{l}), nil
		}
		if isTry && l.isUsedAgainst(mode) {
			return nil, &Error{Name: name, Kind: ErrInUse, Reason: "this client uses it"}
		}
	}
	w := &waiter{session: s, caching: caching, wait: newWait(isTry)}
	for _, one := range wanted {
		w.wants = append(w.wants, want{lock: s.lock(one.name), mode: one.mode})
	}
	w.join()
	w.finish(nil, s.await(ctx, name, &w.wait))
	s.settle()
	return w.guard, w.err
}

const (
	// Wait of a try after the server has queued it. A lock that is only cached arrives in this time.
	tryWait = 100 * time.Millisecond
	// Longest wait of a try or query for a primary. It grows in a slow cluster.
	answerWait = 5 * time.Second
)

// wait connects a waiting goroutine with the session. The session's mutex guards it.
type wait struct {
	done chan struct{}
	// Closed when the lock is known to be in use. Nil unless this is a try.
	inUse  chan struct{}
	isOver bool
	err    error
}

func newWait(isTry bool) wait {
	w := wait{done: make(chan struct{})}
	if isTry {
		w.inUse = make(chan struct{})
	}
	return w
}

// end returns false if the wait has ended before.
func (w *wait) end(err error) bool {
	if w.isOver {
		return false
	}
	w.isOver, w.err = true, err
	close(w.done)
	return true
}

// await unlocks the session while it waits. If the wait is not over afterwards, it returns the reason
// to give up. A try reports "in use" only if that is known (L18).
func (s *session) await(ctx context.Context, name string, w *wait) error {
	began, inUse, limit := s.now.mono, w.inUse, s.timeout(answerWait)
	roundTripMax := s.timeout(time.Second)
	s.mu.Unlock()
	var timer *time.Timer
	var timeout <-chan time.Time
	if inUse != nil {
		timer = time.NewTimer(limit)
		timeout = timer.C
		defer func() { timer.Stop() }()
	}
	for isWaiting := true; isWaiting; {
		select {
		case <-inUse:
			// The other client's release takes as long as this client's request.
			timer.Stop()
			timer = time.NewTimer(tryWait + shorter(s.config.clock().mono-began, roundTripMax))
			inUse, timeout = nil, timer.C
			continue
		case <-w.done:
		case <-ctx.Done():
		case <-timeout:
		}
		isWaiting = false
	}
	// Before the mutex, because the context of a guard takes it, too.
	ended := ctx.Err()
	s.enter()
	switch {
	case w.isOver:
		return nil
	case ended != nil && s.isServed():
		return &Error{Name: name, Kind: ended, Reason: "it is in use, or others were first in its queue"}
	case ended != nil || inUse != nil || !s.isServed():
		return s.client.unavailable(name, ended)
	}
	return &Error{Name: name, Kind: ErrInUse}
}

// refusal returns the error for an outcome that refuses an acquire, or nil.
func refusalIn(name string, outcome wire.Outcome) error {
	switch outcome.Kind {
	case wire.LimitReached:
		return &Error{Name: name, Kind: ErrLimit, Reason: outcome.Text}
	case wire.Denied:
		return &Error{Name: name, Kind: ErrDenied, Reason: outcome.Text}
	}
	return nil
}

// withSession calls use with the current session, and again with a new one if that is lost meanwhile.
func withSession[T any](ctx context.Context, c *Client, use func(*session) (T, error)) (T, error) {
	for {
		s, err := c.session(ctx)
		if err != nil {
			var nothing T
			return nothing, err
		}
		if result, err := use(s); !errors.Is(err, errSessionGone) {
			return result, err
		}
	}
}
