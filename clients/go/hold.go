package plumeria

import (
	"container/list"
	"context"
	"errors"
	"slices"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// hold is one acquisition of a lock, a lock set or a permit. The session's mutex guards it.
type hold struct {
	session *session
	name    string
	token   uint64
	locks   []*lock
	permit  *permit
	// The grant for each lock.
	grants []grantAcquisition
	// Inline storage for locks and grants, so that a single lock needs no extra allocation.
	firstLock  [1]*lock
	firstGrant [1]grantAcquisition
	// Bit i is set if locks[i] is held in shared mode.
	sharedMask uint64
	caching    Caching
	// The user is a revoke hook, or was started by one.
	isHook bool
	// The user is a function that the library calls, so the library knows when it finishes (C5).
	isSection bool
	// The user is a run-once job, which needs the grant to record its outcome.
	isJob bool
	// Only the library has the hold, for example just before and after a critical section runs, so the lock does not count
	// as in use (L45).
	isUnused bool
	// The hold may never reach the application, because it only cancels a ticket, or its job is not yet known to be due.
	isTentative bool
	// The grant was claimed with a ticket.
	isClaimed bool
	// The application has read the token.
	isTokenRead bool
	// A later acquisition reused the grant before the token was read.
	isTokenReused bool
	// The hold no longer counts as a user of its locks.
	isRetired bool
	// The application has seen the hold suspended, and has not confirmed it since (C14).
	wasSeenInvalid  bool
	allowedWarnings allowed
	// Number of fenced transactions whose work is running. Only counted for holds with a grace period.
	transactions int32
	// Grace period for outages, or 0. It never changes, so it can be read without the mutex.
	grace time.Duration
	// Maximum hold time, for the error message.
	maxHold time.Duration
	// Monotonic time at which the maximum hold time expires, and its timer. The timer is nil if there is no maximum.
	maxHoldDeadline time.Duration
	maxHoldTimer    *time.Timer

	// Why the hold has ended, or nil. It never becomes valid again (L10).
	err error
	// Entry in the session's list of holds. Nil when the hold is neither a user nor a stale critical section.
	entry *list.Element
	// Nil unless the hold is a stale critical section. Closed when that section ends.
	stopped chan struct{}
	// The application's handle, until a cleanup is registered for it.
	handle handle
	// Monotonic time until which the user may rely on the grant, even if the hold is invalid (L28).
	guaranteedUntil time.Duration
	// Nil without a listener, or once the acquisition has been reported.
	observation *observation
	// Created by the first call to Context. It is a pointer so that hold fits in the 256-byte size class.
	context *leaseContext
	// Cancel functions for the contexts that end with the hold.
	cancels []*context.CancelFunc
}

// Name returns the name of the lock or semaphore. For a lock set, it returns the name that sorts first.
func (h *hold) Name() string {
	if h == nil {
		return ""
	}
	return h.name
}

// enter is like session.enter, but also invalidates the hold if its maximum hold time has expired.
func (h *hold) enter() {
	h.session.enter()
	if h.maxHoldTimer != nil {
		h.checkMaxHold()
	}
}

// Context returns a context that is cancelled when the guard is lost or released. Without an [OutageGrace], losing the
// lock cancels it before another client can acquire the lock. It is independent of the acquire call's context.
func (h *hold) Context() context.Context {
	h.enter()
	defer h.session.mu.Unlock()
	if h.context == nil {
		ctx, cancel := context.WithCancel(context.Background())
		h.context = &leaseContext{ctx, h}
		h.cancelOnInvalidation(&cancel)
	}
	return h.context
}

// leaseContext reads the clocks whenever Err is called, because after a process pause, the user's goroutine may run
// before the lease's expiry timer fires.
type leaseContext struct {
	context.Context
	hold *hold
}

func (c leaseContext) Err() error {
	c.hold.enter()
	c.hold.session.mu.Unlock()
	return c.Context.Err()
}

// Err returns nil while the guard is valid, and afterwards an error that matches [ErrLost] or [ErrReleased]. A nil
// result does not guarantee that the guard will remain valid.
//
// While the guard is suspended, the error matches both [ErrLost] and [ErrUnavailable]. Once you have seen this error,
// you must call [Guard.Confirm], or the acquisition is reported as lost.
func (h *hold) Err() error {
	h.enter()
	defer h.session.mu.Unlock()
	if h.isSuspended() {
		h.wasSeenInvalid = true
		return &Error{Name: h.name, Kind: ErrLost, isPermit: h.permit != nil, Reason: suspendedReason,
			alsoMatches: ErrUnavailable}
	}
	return h.err
}

// timeLeft returns the time left on the lease without guaranteeing it, or the reason why the hold has ended. It locks
// the mutex.
func (h *hold) timeLeft() (time.Duration, error) {
	s := h.session
	h.enter()
	defer s.mu.Unlock()
	if h.err != nil {
		return 0, h.err
	}
	return h.remaining(), nil
}

func (h *hold) remaining() time.Duration {
	s := h.session
	if h.maxHoldTimer != nil {
		return min(s.lease.remaining(s.now), h.maxHoldDeadline-s.now.mono)
	}
	return s.lease.remaining(s.now)
}

// ValidFor returns how long no conflicting grant can be made, even if the lease is not renewed, or 0 if the guard is
// invalid. Use it as the timeout for writes to a resource that cannot check tokens. The client keeps this guarantee
// until the guard is released, even in [Client.Close]. Seeing 0 for a suspended guard has the same effect as seeing an
// error from [Guard.Err].
func (h *hold) ValidFor() time.Duration {
	s := h.session
	h.enter()
	defer s.mu.Unlock()
	if h.err != nil {
		return 0
	}
	left := h.remaining()
	h.wasSeenInvalid = h.wasSeenInvalid || h.isSuspended()
	h.guaranteedUntil = max(h.guaranteedUntil, s.now.mono+left)
	return left
}

// releaseAndWrite implements [Guard.Release].
func (h *hold) releaseAndWrite() error {
	s := h.session
	h.enter()
	wasUser := h.entry != nil
	if h.grace > 0 {
		h.loseIfUnconfirmed()
	}
	h.release()
	s.settle()
	err := h.err

	// The process may exit right after this call, so the releases must be written to the socket first (C2).
	var writes []chan struct{}
	if wasUser && s.link != nil && !s.link.isStalled {
		for _, l := range h.locks {
			if l.isReleaseDue() {
				writes = append(writes, l.outboxEntry.whenWritten())
			}
		}
		if h.permit != nil && h.permit.outboxEntry.entry != nil {
			writes = append(writes, h.permit.outboxEntry.whenWritten())
		}
	}
	if writes == nil {
		s.mu.Unlock()
	} else {
		s.outbox.awaitWrites(writes) // This unlocks the mutex.
	}
	if err == errReleased || err == errTransferred {
		return nil
	}
	return err
}

var errReleased error = &Error{Kind: ErrReleased}

// use adds a lock to the hold. The first lock determines the hold's name and token.
func (h *hold) use(l *lock, mode Mode, caching Caching) {
	l.startAcquisition(mode, caching)
	l.latestUser = h
	h.add(l, mode)
}

func (h *hold) add(l *lock, mode Mode) {
	if h.locks == nil {
		h.name = l.name
		h.token = l.grant.token
		h.locks = h.firstLock[:0]
		h.grants = h.firstGrant[:0]
	}
	h.sharedMask |= uint64(mode) << len(h.locks)
	h.locks = append(h.locks, l)
	h.grants = append(h.grants, grantAcquisition{l.grant, l.grant.acquisitions})
}

func (h *hold) mode(position int) Mode { return Mode(h.sharedMask >> position & 1) }

func (s *session) begin(h *hold, o options) {
	h.session = s
	h.entry = s.holds.PushBack(h)
	h.allowedWarnings = o.allowedWarnings
	h.caching = o.caching
	h.isHook = o.isFromHook
	h.isSection = o.isSection
	h.grace = o.grace
	h.isUnused = o.isSection || o.isCancellation
	if own := o.observation; own != nil {
		h.observation = own
		own.isGranted = true
		own.grantedAt = s.now.mono
	}
	s.longWaits.onObtained(h)
	if o.hasMaxHold {
		h.startMaxHoldTimer(o.maxHold)
	}
}

func (h *hold) uses(l *lock) bool {
	return slices.Contains(h.locks, l)
}

func (h *hold) invalidate(err error) {
	if h.err == nil {
		h.err = err
		if h.permit != nil {
			h.session.permits.addTaken(h.name, -h.permit.weight)
		}
		for _, cancel := range h.cancels {
			(*cancel)()
		}
	}
}

// release ends the hold. The caller must settle the session.
func (h *hold) release() {
	h.invalidate(errReleased)
	if h.observation != nil {
		h.reportEnd()
	}
	h.openGate()
	h.retire()
}

// retire stops counting an invalid hold as a user. The session forgets it, unless it is a stale critical section.
func (h *hold) retire() {
	s := h.session
	if h.entry == nil {
		return
	}
	if !h.isRetired {
		h.isRetired = true
		if h.isTokenRead {
			h.reserveToken()
		}
		for _, l := range h.locks {
			l.users--
			l.latestUser = nil
			l.isExclusive = l.isExclusive && l.users > 0
			s.onUsed(l)
		}
	}
	s.dirtyLocks = append(s.dirtyLocks, h.locks...)
	// A stale critical section stays in the list of holds until openGate is called for it.
	if h.stopped != nil {
		return
	}
	s.holds.Remove(h.entry)
	h.entry = nil
	if h.maxHoldTimer != nil {
		h.maxHoldTimer.Stop()
		// An application that relies on the maximum hold time may never call Release.
		if h.observation != nil {
			h.reportEnd()
		}
	}
	if h.permit != nil {
		h.permit.abandon()
	}
}

// lose invalidates the selected holds. Their grants accept no new users, and are released once every user has released
// its hold or outlived its guarantee (L10, L28). A permit is given back only when it is released.
func (s *session) lose(reason string, selects func(*hold) bool) {
	for h := range valuesOf[*hold](&s.holds) {
		if h.err != nil || !selects(h) {
			continue
		}
		h.lose(nil, reason)
		h.retireAfterGuarantee()
	}
}

// lose invalidates the hold, and stops its grants from accepting new users. The hold still counts as a user.
func (h *hold) lose(cause error, reason string) {
	h.invalidate(&Error{Name: h.name, Kind: ErrLost, isPermit: h.permit != nil, Reason: reason, alsoMatches: cause})
	for _, l := range h.locks {
		l.grant.isSpent = true
	}
}

// retireAfterGuarantee stops counting an invalid hold as a user once its guarantee expires.
func (h *hold) retireAfterGuarantee() {
	switch s := h.session; {
	case h.permit != nil:
		// A permit is given back only when its user releases it (L34), or its maximum hold time expires.
	case h.guaranteedUntil <= s.now.mono:
		h.retire()
	default:
		s.after(h.guaranteedUntil-s.now.mono, h.retire)
	}
}

// force invalidates holds that an operator has forcibly released. The server keeps their locks blocked for the current
// lease, so their users get that long to stop (L23).
func (s *session) force(selects func(*hold) bool) {
	s.lose("an operator released it by force", func(h *hold) bool {
		isForced := selects(h)
		if isForced {
			h.guaranteedUntil = s.lease.deadline()
		}
		return isForced
	})
}

// cancelOnInvalidation calls cancel when the hold becomes invalid.
func (h *hold) cancelOnInvalidation(cancel *context.CancelFunc) {
	h.cancels = append(h.cancels, cancel)
	h.session.hasContexts = true
	if h.err != nil {
		(*cancel)()
	}
}

// workKind distinguishes the work of a critical section from other work that depends on a hold.
type workKind uint8

const (
	// The application holds the critical section's lock for the duration of this work.
	sectionWork workKind = iota
	otherWork
)

// run calls work with a context that is cancelled when ctx is done or the hold ends.
func (h *hold) run(ctx context.Context, kind workKind, work func(context.Context) error) error {
	if ctx != context.Background() {
		// A loss cancels the context while holding the mutex, and cancelling calls methods on the parent context. This extra
		// layer ensures that those are not application code (C12).
		parent, stop := context.WithCancel(ctx)
		defer stop()
		ctx = parent
	}
	// Derive the context before locking the mutex, because ctx may be another guard's context.
	ctx, cancel := context.WithCancel(ctx)
	s := h.session
	s.enter()
	h.cancelOnInvalidation(&cancel)
	if kind == sectionWork {
		h.isUnused = false
	}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if kind == sectionWork {
			h.isUnused = true
		}
		// Cancel while holding the mutex, so that the lock is never reported as in use after the application has seen the
		// context end.
		cancel()
		h.cancels = without(h.cancels, &cancel)
	}()
	return markStarted(callWork(h, leaseContext{ctx, h}, work))
}

// do calls work and releases the hold, even if work panics.
func (h *hold) do(ctx context.Context, work func(context.Context) error) (err error) {
	hasResult := false
	defer func() {
		if loss := h.releaseAndWrite(); !hasResult {
			err = withLoss(ctx, err, loss)
		}
	}()
	if err = h.run(ctx, sectionWork, work); err == nil && h.grace > 0 {
		err = h.confirmWork(ctx)
		hasResult = true
	}
	return err
}

// withLoss returns an error that matches both the work's error and the loss of its lock. ctx is the context that the
// application passed in for the work.
func withLoss(ctx context.Context, err, loss error) error {
	if loss == nil {
		return err
	}
	lost, ok := errors.AsType[*Error](loss)
	if err == nil || !ok {
		return loss
	}
	both := *lost
	both.Reason += "; the work returned: " + err.Error()
	both.inner = err
	both.isCancelled = ctx.Err() == context.Canceled
	return &both
}

// ask makes a call about the grant, and gives up when ctx is done or the hold ends.
func ask[T any](ctx context.Context, h *hold, c wire.Call[T]) (answer T, err error) {
	err = h.run(ctx, otherWork, func(ctx context.Context) error {
		answer, err = call(ctx, h.session, c)
		return err
	})
	if err != nil {
		if _, ended := h.timeLeft(); ended != nil {
			err = ended
		}
	}
	return answer, err
}
