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
	// The grant of each lock.
	grants []grantAcquisition
	// Memory of locks and grants, so that a single lock needs no further allocation.
	firstLock  [1]*lock
	firstGrant [1]grantAcquisition
	// Bit i is set if locks[i] is used as a shared lock.
	shared  uint64
	caching Caching
	// The user is a revoke hook, or has been started by one.
	isHook bool
	// The user is a function that the library calls, so its end is known (C5).
	isSection bool
	// The user is a run-once job, which needs the grant to record its end.
	isJob bool
	// Only the library has the hold, for example before and after the work of a critical section. The lock is not in
	// use (L45).
	isUnused bool
	// The program may never get the hold, because it cancels a ticket, or its job is not yet known to be due.
	isTentative bool
	// A ticket has obtained the grant.
	isClaimed bool
	// The program has read the token.
	isSeen bool
	// A later acquisition had the same grant before that read.
	isTokenReused bool
	// The hold does not count as a user of its locks any more.
	isRetired bool
	// The program has seen the hold suspended, and has not confirmed it since (C14).
	wasSeenInvalid bool
	allowed        allowed
	// Number of fenced transactions whose work runs. Only a hold with a grace period counts them.
	transactions int32
	// Outage grace, or 0. It never changes, so it needs no mutex.
	grace time.Duration
	// Length of the maximum hold, for the error.
	maxHold time.Duration
	// Monotonic time at which the maximum hold ends, and the timer for it. The timer is nil without one.
	expires time.Duration
	expiry  *time.Timer

	// Why the hold has ended, or nil. It never becomes valid again (L10).
	err error
	// Entry in the session's list of holds. Nil when the hold is neither a user nor a stale critical section.
	entry *list.Element
	// Nil unless the hold is a stale critical section. It is closed when that ends.
	stopped chan struct{}
	// The program's handle, until it has a cleanup.
	handle handle
	// Monotonic time until which the user may rely on the grant, even if the hold is invalid (L28).
	guaranteed time.Duration
	// Nil without a listener, and after the acquisition is reported.
	observation *observation
	// Made at the first call of Context. As a pointer, it keeps the hold in the size class of 256 bytes.
	context *leaseContext
	// Cancel the contexts that end with the hold.
	cancels []*context.CancelFunc
}

// Name returns the name of the lock or semaphore. For a lock set, it returns the name that sorts first.
func (h *hold) Name() string {
	if h == nil {
		return ""
	}
	return h.name
}

// enter is like session.enter, and also ends the hold if its maximum has passed.
func (h *hold) enter() {
	h.session.enter()
	if h.expiry != nil {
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
		h.cancelAtEnd(&cancel)
	}
	return h.context
}

// leaseContext reads the clocks when it is checked. After a pause of the process, the user's
// goroutine can run before the timer that ends the lease.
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
			also: ErrUnavailable}
	}
	return h.err
}

// timeLeft returns the rest of the lease, without a guarantee, and why the hold has ended. It takes the mutex.
func (h *hold) timeLeft() (time.Duration, error) {
	s := h.session
	h.enter()
	defer s.mu.Unlock()
	if h.err != nil {
		return 0, h.err
	}
	return h.left(), nil
}

func (h *hold) left() time.Duration {
	s := h.session
	if h.expiry != nil {
		return min(s.lease.left(s.now), h.expires-s.now.mono)
	}
	return s.lease.left(s.now)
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
	left := h.left()
	h.wasSeenInvalid = h.wasSeenInvalid || h.isSuspended()
	h.guaranteed = max(h.guaranteed, s.now.mono+left)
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

	// The process may exit right after this call, so the releases must leave it first (C2).
	var writes []chan struct{}
	if wasUser && s.link != nil && !s.link.isStalled {
		for _, l := range h.locks {
			if l.isLeaving() {
				writes = append(writes, l.sending.whenWritten())
			}
		}
		if h.permit != nil && h.permit.sending.entry != nil {
			writes = append(writes, h.permit.sending.whenWritten())
		}
	}
	if writes == nil {
		s.mu.Unlock()
	} else {
		s.outbox.awaitWrites(writes) // It unlocks the mutex.
	}
	if err == errReleased || err == errTransferred {
		return nil
	}
	return err
}

var errReleased error = &Error{Kind: ErrReleased}

// use adds another lock to the hold. The first one gives the hold its name and token.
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
	h.shared |= uint64(mode) << len(h.locks)
	h.locks = append(h.locks, l)
	h.grants = append(h.grants, grantAcquisition{l.grant, l.grant.acquisitions})
}

func (h *hold) mode(position int) Mode { return Mode(h.shared >> position & 1) }

func (s *session) begin(h *hold, o options) {
	h.session = s
	h.entry = s.holds.PushBack(h)
	h.allowed = o.allowed
	h.caching = o.caching
	h.isHook = o.isOfHook
	h.isSection = o.isSection
	h.grace = o.grace
	h.isUnused = o.isSection || o.isCancellation
	if own := o.observation; own != nil {
		h.observation = own
		own.isGranted = true
		own.granted = s.now.mono
	}
	s.longWaits.onObtained(h)
	if o.hasMaxHold {
		h.limit(o.maxHold)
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
		if h.isSeen {
			h.reserveToken()
		}
		for _, l := range h.locks {
			l.users--
			l.latestUser = nil
			l.isExclusive = l.isExclusive && l.users > 0
			s.onUsed(l)
		}
	}
	s.touched = append(s.touched, h.locks...)
	// A stale critical section stays in the list of holds until openGate ends its time as one.
	if h.stopped != nil {
		return
	}
	s.holds.Remove(h.entry)
	h.entry = nil
	if h.expiry != nil {
		h.expiry.Stop()
		// A program that relies on the maximum hold may never release.
		if h.observation != nil {
			h.reportEnd()
		}
	}
	if h.permit != nil {
		h.permit.abandon()
	}
}

// lose invalidates the selected holds. Their grants serve no further user, and go back when each user
// has released its hold or its guarantee has ended (L10, L28). A permit goes back only by its release.
func (s *session) lose(reason string, selects func(*hold) bool) {
	for h := range valuesOf[*hold](&s.holds) {
		if h.err != nil || !selects(h) {
			continue
		}
		h.lose(nil, reason)
		h.dismiss()
	}
}

// lose makes the hold invalid, and its grants serve no further user. It still counts as a user.
func (h *hold) lose(cause error, reason string) {
	h.invalidate(&Error{Name: h.name, Kind: ErrLost, isPermit: h.permit != nil, Reason: reason, also: cause})
	for _, l := range h.locks {
		l.grant.isSpent = true
	}
}

// dismiss stops counting an invalid hold as a user when its guarantee ends.
func (h *hold) dismiss() {
	switch s := h.session; {
	case h.permit != nil:
		// A permit goes back only when its user releases it (L34), or after its maximum hold.
	case h.guaranteed <= s.now.mono:
		h.retire()
	default:
		s.after(h.guaranteed-s.now.mono, h.retire)
	}
}

// force invalidates holds that an operator has ended. The server blocks their locks for the current
// lease, so their users get that time to stop (L23).
func (s *session) force(selects func(*hold) bool) {
	s.lose("an operator released it by force", func(h *hold) bool {
		isForced := selects(h)
		if isForced {
			h.guaranteed = s.lease.deadline()
		}
		return isForced
	})
}

// cancelAtEnd calls cancel when the hold becomes invalid.
func (h *hold) cancelAtEnd(cancel *context.CancelFunc) {
	h.cancels = append(h.cancels, cancel)
	h.session.hasContexts = true
	if h.err != nil {
		(*cancel)()
	}
}

// workKind distinguishes the work of a critical section from other work that depends on a hold.
type workKind uint8

const (
	// The program has the critical section's lock from the start of this work to its end.
	sectionWork workKind = iota
	otherWork
)

// run calls work with a context that ends with ctx or with the hold.
func (h *hold) run(ctx context.Context, kind workKind, work func(context.Context) error) error {
	if ctx != context.Background() {
		// A loss cancels with the mutex, and that calls methods of the parent. They must not be the program's (C12).
		parent, stop := context.WithCancel(ctx)
		defer stop()
		ctx = parent
	}
	// Before the mutex, because ctx can be the context of another guard.
	ctx, cancel := context.WithCancel(ctx)
	s := h.session
	s.enter()
	h.cancelAtEnd(&cancel)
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
		// With the mutex, so that no question gets a yes after the program has seen the context end.
		cancel()
		h.cancels = without(h.cancels, &cancel)
	}()
	return markStarted(callWork(h, leaseContext{ctx, h}, work))
}

// do calls work and releases the hold, also after a panic.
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

// withLoss returns an error that matches both the error of some work and the loss of its lock. ctx is the
// context that the program gave to the work.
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

// ask makes a call about the grant. It ends with ctx or with the hold.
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
