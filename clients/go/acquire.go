package plumeria

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"example.org/plumeria/clients/go/internal/wire"
)

// Mode specifies whether a lock is exclusive or shared. A Mode can be passed as an [Option].
type Mode uint8

const (
	// Exclusive allows only one holder. It is the default.
	Exclusive Mode = iota
	// Shared allows any number of shared holders.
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

// Option configures a single acquire call. It is a [Mode], a [Caching], a [MaxWait], a [MaxHold], an [OutageGrace], a
// [Ticket], or the result of [Allow].
type Option interface{ apply(options) options }

type options struct {
	maxWait, maxHold, grace time.Duration
	// Monotonic time until which a try waits for a response, if that is later than its usual deadline.
	tryDeadline time.Duration
	// If positive, the time left in a job's period. Waiting longer could block the next period's run.
	periodLeft time.Duration
	// Nil unless this is a job.
	poller *runPoller
	// Nil unless the call fails if a lock or semaphore is in use.
	try *pendingTry
	// Nil unless the Ticket option was given.
	ticket *Ticket
	// Nil without a listener.
	observation     *observation
	mode            Mode
	caching         Caching
	allowedWarnings allowed
	isTry           bool
	// Whether maxHold applies.
	hasMaxHold bool
	// See the corresponding fields of hold.
	isSection, isFromHook bool
	// The call cancels a ticket, so it is not an acquisition.
	isCancellation bool
}

func (o options) isJob() bool { return o.poller != nil }

// withDefaults applies the client's defaults, and then the caller's options.
func (o options) withDefaults(c *Client, given []Option) options {
	o.caching = c.config.Caching
	for _, option := range given {
		o = option.apply(o)
	}
	return o
}

func (o options) check() error {
	if err := o.caching.check(); err != nil {
		return err
	} else if o.maxWait < 0 {
		return negativeValueError("MaxWait", readable(o.maxWait))
	} else if o.allowedWarnings&allowsUnknown != 0 {
		return invalid(`Allow was given an unknown warning; use plumeria.NoTable ("no-table")`)
	}
	if err := checkOutageGrace(o.grace); err != nil {
		return err
	}
	return o.checkMaxHold()
}

// Guard represents one acquisition of a lock or lock set. Its methods are safe for concurrent use.
type Guard struct{ *hold }

// Acquire blocks until the lock is granted or ctx is done. A cached lock is acquired without a request. Waiters are
// served in order, and keep waiting through a failover or a lost session.
//
// Locks are not reentrant. Goroutines that share a client exclude each other just as separate processes do.
func (c *Client) Acquire(ctx context.Context, name string, given ...Option) (*Guard, error) {
	return c.acquireOne(ctx, name, given, options{})
}

// TryAcquire is like [Client.Acquire], but returns [ErrInUse] instead of waiting for the current holder. If another
// client merely caches the lock, TryAcquire revokes it. If the holder does not respond, or other requests are queued
// first, the call fails after about 100 ms. It returns [ErrUnavailable] if no primary reports the lock's state within
// 5 s, or within the [OutageGrace] if that is longer.
//
// The call also fails as soon as this client gives out a conflicting guard, so only one of several simultaneous
// exclusive tries succeeds.
func (c *Client) TryAcquire(ctx context.Context, name string, given ...Option) (*Guard, error) {
	return c.acquireOne(ctx, name, given, options{isTry: true})
}

// Do acquires a lock, calls work and releases the lock. The context passed to work is derived from ctx, and is
// cancelled if the lock is lost. [Client.Close] waits for work to return. If work was never called, the error matches
// [ErrNotStarted].
//
// If the lock is lost, the error matches both [ErrLost] and the error that work returned. It matches [context.Canceled]
// only if ctx was cancelled. If work succeeds while the guard is suspended, Do waits like [Guard.Confirm].
//
// If work keeps running after its lease has expired, the client does not give the lock back, and Do calls on other
// goroutines wait for this stale critical section. A call that is made after the loss and has no deadline fails with
// [ErrInUse] after one lease, because the stale work may be waiting for it. [Client.Acquire] does not wait for stale
// work: the client releases its grant and requests a new one.
func (c *Client) Do(ctx context.Context, name string, work func(context.Context, *Guard) error, given ...Option) error {
	guard, err := c.acquireOne(ctx, name, given, options{isSection: true})
	if err != nil {
		return markNotStarted(err)
	}
	return guard.do(ctx, func(ctx context.Context) error { return work(ctx, guard) })
}

// AcquireAll acquires 1 to 64 locks atomically. It holds none of them while waiting, so two lock sets never deadlock.
// The locks share one token, and the guard is lost if any of them is lost.
func (c *Client) AcquireAll(ctx context.Context, locks map[string]Mode, caching ...Caching) (*Guard, error) {
	var given []Option
	for _, one := range caching {
		given = append(given, one)
	}
	return c.acquireSet(ctx, locks, given, options{})
}

// AcquireAllWith is like [Client.AcquireAll], but also accepts options such as [MaxHold].
func (c *Client) AcquireAllWith(ctx context.Context, locks map[string]Mode, given ...Option) (*Guard, error) {
	return c.acquireSet(ctx, locks, given, options{})
}

// TryAcquireAll is like [Client.AcquireAll] but, as with [Client.TryAcquire], does not wait for current holders.
func (c *Client) TryAcquireAll(ctx context.Context, locks map[string]Mode, given ...Option) (*Guard, error) {
	return c.acquireSet(ctx, locks, given, options{isTry: true})
}

// DoAll is like [Client.Do], but acquires a lock set as [Client.AcquireAll] does.
func (c *Client) DoAll(ctx context.Context, locks map[string]Mode, work func(context.Context, *Guard) error,
	given ...Option) error {
	guard, err := c.acquireSet(ctx, locks, given, options{isSection: true})
	if err != nil {
		return markNotStarted(err)
	}
	return guard.do(ctx, func(ctx context.Context) error { return work(ctx, guard) })
}

type wantedLock struct {
	name string
	mode Mode
}

func (c *Client) acquireOne(ctx context.Context, name string, given []Option, o options) (*Guard, error) {
	if o = o.withDefaults(c, given); o.ticket != nil {
		return c.acquireWithTicket(ctx, name, o)
	}
	return c.acquire(ctx, []wantedLock{{name, o.mode}}, o)
}

func (c *Client) acquireSet(ctx context.Context, locks map[string]Mode, given []Option, o options) (*Guard, error) {
	if len(locks) == 0 {
		return nil, invalid("a lock set must contain 1 to %d locks, not 0", wire.SetMax)
	}
	if len(locks) > wire.SetMax {
		return nil, invalid("a lock set must contain 1 to %d locks, not %d; acquire them one at a time in sorted order, "+
			"and never mix that with lock sets on the same names, which can deadlock", wire.SetMax, len(locks))
	}
	for _, option := range given {
		if _, isMode := option.(Mode); isMode {
			return nil, invalid("a lock set does not accept the Mode option; set each lock's mode in the map")
		} else if _, isTicket := option.(Ticket); isTicket {
			return nil, invalid("a ticket can only be used with a single exclusive lock")
		}
	}
	wanted := make([]wantedLock, 0, len(locks))
	for name, mode := range locks {
		wanted = append(wanted, wantedLock{name, mode})
	}
	slices.SortFunc(wanted, func(a, b wantedLock) int { return cmp.Compare(a.name, b.name) })
	return c.acquire(ctx, wanted, o.withDefaults(c, given))
}

func (c *Client) acquire(ctx context.Context, wanted []wantedLock, o options) (*Guard, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	for _, one := range wanted {
		if err := checkName(one.name); err != nil {
			return nil, err
		}
		if one.mode > Shared {
			return nil, invalid("%d is not a valid Mode; use Exclusive or Shared", one.mode)
		}
	}
	// A job always needs a request.
	if s := c.current.Load(); s != nil && len(wanted) == 1 && !o.isJob() && ctx.Err() == nil {
		if guard := s.acquireCached(ctx, wanted[0], &o); guard != nil {
			return guard, nil
		}
	}
	guard, err := c.acquireUncached(ctx, wanted, o)
	if err == nil {
		return guard, nil
	}
	if o.isTry && !o.isJob() && errors.Is(err, ErrInUse) {
		sleep(c.context, c.refusals.delayAfterRefusal(wanted[0].name, time.Now()))
	}
	find := func(ctx context.Context, s *session) (blockers, error) { return s.blockersOfLocks(ctx, wanted) }
	return nil, c.withHolder(ctx, o, err, find)
}

func (c *Client) acquireUncached(ctx context.Context, wanted []wantedLock, o options) (*Guard, error) {
	ctx, cancel := o.limitWait(ctx)
	defer cancel()
	kind := KindLock
	names := make([]string, len(wanted))
	if o.isJob() {
		kind = KindRun
	}
	for i, one := range wanted {
		names[i] = one.name
	}
	g := gate{mayPass: !o.isSection}
	o.beginTry(c)
	if o.isTry {
		o.try = newLockTry(wanted, o)
		defer c.lineage.addTry(o.try)()
	}
	searchTimeout := func() time.Duration { return o.searchTimeout(ctx, c) }
	return observeWait(ctx, c, &o, kind, names, searchTimeout, func(s *session) (*Guard, error) {
		return s.acquire(ctx, wanted, o, &g, nil)
	})
}

// acquireCached returns nil unless the call can be served immediately from the cache.
func (s *session) acquireCached(ctx context.Context, wanted wantedLock, o *options) *Guard {
	flushed := s.lockOfHook(ctx)
	s.enter()
	defer s.mu.Unlock()
	l := s.locks[wanted.name]
	o.isFromHook = s.isCalledFromHook(flushed)
	if !s.canStartImmediately(l, wanted.mode, o.caching) || s.rejects(*o) || len(s.staleSections[wanted.name]) > 0 {
		return nil
	}
	if s.config.Listener != nil {
		o.observation = &observation{kind: KindLock, names: []string{l.name}, calledAt: s.now.mono}
	}
	guard := &Guard{hold: new(hold)}
	guard.use(l, wanted.mode, o.caching)
	s.beginAcquisition(guard.hold, *o)
	guard.trackHandle(guard)
	return guard
}

// canStartImmediately reports whether a user can start without joining the queue of l, which may be nil.
func (s *session) canStartImmediately(l *lock, mode Mode, caching Caching) bool {
	return l != nil && s.isLive && l.waiters.Len() == 0 && l.admits(mode, caching) && l.grant.demand == demandNothing
}

func checkName(name string) error {
	if name == "" {
		return invalid("the name must not be empty")
	}
	return checkPrefix("the name", name)
}

// checkPrefix validates a name or a name prefix. The error message refers to it as what.
func checkPrefix(what, text string) error {
	switch {
	case len(text) > nameMaxBytes:
		return tooLong(what, text, nameMaxBytes)
	case !utf8.ValidString(text):
		return invalid("%s must be valid UTF-8, not %q", what, text)
	case strings.IndexFunc(text, unicode.IsControl) >= 0:
		return invalid("%s must not contain control characters, but there is one at byte %d",
			what, strings.IndexFunc(text, unicode.IsControl))
	}
	return nil
}

// acquire claims the lock if secret is not nil. With the option [Ticket], it also waits for the lock.
func (s *session) acquire(ctx context.Context, wanted []wantedLock, o options, g *gate, secret *wire.Secret) (*Guard, error) {
	// Claims skip this check, because only the claim's outcome shows whether the ticket is valid. Jobs have their own
	// rules for skipping.
	if o.isTry && secret == nil && !o.isJob() {
		if err := s.askBeforeQueueing(ctx, wanted); err != nil {
			return nil, err
		}
	}
	flushed := s.lockOfHook(ctx)
	s.enter()
	defer s.mu.Unlock()
	for {
		if o.isFromHook = s.isCalledFromHook(flushed); s.rejects(o) {
			return nil, s.acquireError
		}
		if lost, name := s.staleSectionBefore(wanted, g); lost != nil {
			if err := s.awaitStaleSection(ctx, lost, name, o, g); err != nil {
				return nil, err
			}
			continue
		}
		var h *hold
		var err error
		if secret == nil || o.ticket != nil {
			h, err = s.take(ctx, wanted, o, flushed, g.mayPass, secret)
		} else {
			h, err = s.claim(ctx, wanted[0].name, *secret, o)
		}
		switch err {
		case nil:
			guard := &Guard{hold: h}
			h.trackHandle(guard)
			return guard, nil
		case errBehindStaleSection, errAgainstStaleSection:
			g.isUnrelated = err == errAgainstStaleSection
		default:
			return nil, err
		}
	}
}

// take uses a cached lock, or waits in the local queues. If the caller is a revoke hook, flushed is that hook's lock,
// and otherwise nil.
func (s *session) take(ctx context.Context, wanted []wantedLock, o options, flushed *lock, mayPass bool,
	secret *wire.Secret) (*hold, error) {
	if o.try.hasFailed() {
		s.successfulTries.Store(0)
		return nil, o.try.err
	}
	name := wanted[0].name
	mode := wanted[0].mode
	if l := s.locks[name]; len(wanted) == 1 && s.canStartImmediately(l, mode, o.caching) {
		h := new(hold)
		h.use(l, mode, o.caching)
		s.beginAcquisition(h, o)
		return h, nil
	}
	for _, one := range wanted {
		switch l := s.locks[one.name]; {
		case l == nil:
		case o.isJob() && !l.isHeldByRun():
			// A job waits for any other local user.
		case o.isTry && l.hasConflictingUser(one.mode) && !l.isHeldTentatively() && (s.isLive || l.hasSuspendedUser()):
			s.successfulTries.Store(0)
			return nil, heldInThisClient(one.name)
		case !o.isTry && flushed != nil && l.waitsForHookOf(flushed, map[*lock]bool{}):
			return nil, &Error{Name: one.name, Kind: ErrInvalid, Reason: fmt.Sprintf(
				"the revoke hook for %q cannot acquire it, because that would deadlock", flushed.name)}
		}
	}
	w := &waiter{session: s, options: o, mayPass: mayPass, wait: newWait(o.isTry)}
	for _, one := range wanted {
		w.wants = append(w.wants, want{lock: s.lock(one.name), mode: one.mode})
	}
	if flushed != nil && !o.isTry {
		flushed.hookWaiters = append(flushed.hookWaiters, w)
		defer func() { flushed.hookWaiters = without(flushed.hookWaiters, w) }()
	}
	if secret != nil {
		w.beginClaim(*secret)
	}
	if o.try != nil {
		o.try.finish = w.finish
	}
	if o.isJob() {
		o.poller.begin(w)
	}
	w.join()
	s.await(ctx, name, &w.wait, o.tryDeadline, w.hasSeenInUse, w.finish)
	if o.isTry && !o.isJob() {
		s.countTry(w.err == nil)
	}
	return w.hold, w.explain(w.err)
}

// rejectionError returns an error if the outcome rejects an acquire, and nil otherwise.
func rejectionError(name string, outcome wire.Outcome) error {
	switch outcome.Kind {
	case wire.LimitReached:
		return &Error{Name: name, Kind: ErrLimit, Reason: outcome.Text}
	case wire.Denied:
		return &Error{Name: name, Kind: ErrDenied, Reason: outcome.Text}
	}
	return nil
}
