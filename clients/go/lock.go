package plumeria

import (
	"container/list"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// After a revoke, a lock serves at most this many local waiters, within this time (L14).
const (
	yieldStartsMax = 16
	yieldTime      = 5 * time.Millisecond
)

// lock is a session's state for one lock name. The session's mutex guards it.
//
// Users, responses and notices only record facts. settle then works out what follows from those facts, and nextRequest
// decides what to ask the server. A lock has at most one pending request (L13), and notices take effect only while it
// has none, so the order in which responses and notices arrive does not matter. The only exception is a forced release,
// which invalidates the guards immediately (L23).
//
// A plain release does not count as pending, so an acquire may follow it immediately. If the acquire overtakes the
// release, the server reports the old grant as already held, and the client never uses such a grant.
//
// Flushing a lock means running the revoke hook, if there is one, and then releasing or downgrading the grant.
type lock struct {
	session *session
	name    string
	// Local waiters, in order of arrival. The values are of type *waiter.
	waiters list.List
	// Tries that have not yet learned that the lock is in use.
	tries []*waiter
	// Waiters up to this arrival number have seen the lock in use.
	inUseUpTo uint64
	// Number of holds that rely on the grant, including invalid ones with a guarantee (L28).
	users int
	// The most recently started user, or nil once any user has stopped. It lets most questions be answered without
	// searching all holds.
	latestUser *hold
	// Whether one of the users is exclusive.
	isExclusive bool
	// Whether the revoke hook is running, or waiting to be retried after a failure.
	isFlushing bool
	// Whether the session has claims for this lock.
	hasClaims bool
	// Acquires that this lock's hook is waiting for.
	hookWaiters []*waiter

	grant *grant
	// Place in the server's queue. Its number is 0 if there is none.
	place place
	// Token of a grant that the client has stopped using and must release, or 0.
	tokenToRelease uint64
	// Highest token that the server has confirmed as released, or whose plain release has been sent.
	releasedToken     uint64
	hasPendingRequest bool
	// Whether a plain release is still unanswered.
	isReleasing bool
	outboxEntry outboxEntry

	// The latest notices that have not taken effect yet. A token of 0 means that there is none.
	grantNotice, revokeNotice, forcedNotice wire.Notice
	// Highest token that an operator has forcibly released.
	forcedToken uint64

	// The lock's entry in one of the session's cache lists, and that list. Both are nil if it is not listed.
	cacheEntry *list.Element
	cacheList  *list.List
	// Monotonic time at which the last user stopped.
	lastUsedAt time.Duration
}

// place is an acquire that is waiting in the server's queue.
type place struct {
	number uint64
	mode   Mode
	isSet  bool
	// The client must resend the acquire to learn its state (L11).
	isStale bool
}

// grant is one period during which the session holds the lock.
type grant struct {
	token uint64
	mode  Mode
	// Number of the request that asked for it.
	requestNumber uint64
	// Number of acquisitions so far. After the first one, the grant may need a flush.
	acquisitions uint64
	// The grant is released as soon as it has no users (L27).
	isSingleAcquisition bool
	// The application has read the token (C3).
	isTokenRead bool
	// A user has asked for explicit caching.
	isExplicit bool
	// Whether the hot lock rule has counted this grant, and what it decided (C1).
	isCounted, isHot bool
	// How long the first user waited.
	waitTime time.Duration
	// The grant accepts no new users.
	isSpent bool
	// The client has warned that it is releasing the grant while a stale critical section is still running.
	hasWarned bool
	// The hook has succeeded, and the grant must be downgraded to shared.
	mustDowngrade bool
	// Number of consecutive hook failures.
	hookFailures int
	// The client has decided whether to cache the grant, or must cache it.
	isCachingDecided bool
	// The grant is cached, and its next acquisition or its release will show whether that paid off.
	isOnTrial bool

	// What other sessions need, and which local waiters are served before them.
	demand              demand
	lastAdmittedArrival uint64
	startsLeft          int
	startsUntil         time.Duration
	// Monotonic time at which the server last confirmed the demand.
	demandedAt time.Duration
}

func (g *grant) isUsed() bool { return g.acquisitions > 0 }

type demand uint8

const (
	demandNothing demand = iota
	demandShare
	demandRelease
)

func (l *lock) front() *waiter {
	if element := l.waiters.Front(); element != nil {
		return element.Value.(*waiter)
	}
	return nil
}

// settle acts on the recorded facts. Only session.settle calls it.
func (l *lock) settle() {
	s := l.session
	if !l.hasPendingRequest {
		l.applyNotices()
		if g := l.grant; g != nil && g.token <= l.forcedToken {
			// Releasing the grant confirms the forced release, so it must wait until all users have stopped (L23).
			if l.users == 0 {
				l.grant = nil
				l.tokenToRelease = g.token
			}
		} else if g != nil && s.isLive {
			if l.hasClaims {
				l.serveClaims()
			}
			l.serve()
			l.giveBack()
		}

		// If a lock set has lost its queue position or grant for this lock, it must request all its locks again.
		if w := l.front(); w != nil && w.number != 0 && !l.isAssembling(w) {
			w.abandonSetRequest()
		}
	}

	// Tries learn that the lock is in use if it is busy, or if the first waiter is a set that must wait (L18).
	if w := l.front(); w != nil && !l.isHeldTentatively() && (l.isBusy() || w.isSet() && w.hasSeenInUse()) {
		for _, w := range l.tries {
			w.onInUse()
			w.beginAsking()
		}
		l.tries = nil
		l.inUseUpTo = s.arrivals
	}

	if l.grant == nil {
		s.cache.remove(l)
		delete(s.yieldingLocks, l)
	}
	_, due := l.nextStep()
	s.outbox.setDue(&l.outboxEntry, due)
	if l.isBlank() && l.waiters.Len() == 0 && !l.hasClaims && !l.isFlushing && s.locks[l.name] == l {
		delete(s.locks, l.name)
	}
}

// isBusy reports whether a local user holds the lock, or the server has queued the session.
func (l *lock) isBusy() bool { return l.users > 0 || l.isFlushing || l.place.number != 0 }

// isReleaseDue reports whether a release is due.
func (l *lock) isReleaseDue() bool {
	return l.tokenToRelease != 0 && !l.hasPendingRequest
}

// isBlank reports whether the session neither holds nor requests the lock.
func (l *lock) isBlank() bool {
	return l.grant == nil && l.place.number == 0 && l.tokenToRelease == 0 && !l.hasPendingRequest && !l.isReleasing
}

// onNotice records a notice.
func (l *lock) onNotice(notice wire.Notice) {
	switch notice.Kind {
	case wire.NoticeGranted:
		if notice.Token > l.grantNotice.Token {
			l.grantNotice = notice
		}
	case wire.NoticeRevoke:
		if notice.Token > l.revokeNotice.Token || notice.Token == l.revokeNotice.Token && !notice.KeepsShared {
			l.revokeNotice = notice
		}
		// The server may have granted the acquire, and that notice may be lost or late.
		l.place.isStale = l.place.isStale || l.place.number != 0 && notice.Token > l.releasedToken
	case wire.NoticeForced:
		l.forcedNotice = notice
		l.onForced(notice.Token)
	}
}

// onForced invalidates the guards of a grant that an operator has forcibly released. The confirming release waits until
// their users have stopped, but not beyond the end of the current lease (L23).
func (l *lock) onForced(token uint64) {
	if token <= l.forcedToken {
		return
	}
	l.forcedToken = token
	l.dismissForcedStaleSections(token)
	if l.grant != nil && l.grant.token <= token {
		l.session.force(func(h *hold) bool { return h.uses(l) })
	}
}

// applyNotices applies the recorded notices. The lock must have no pending request.
func (l *lock) applyNotices() {
	if l.place.number != 0 && l.grantNotice.Acquire == l.place.number {
		l.onGranted(l.place, l.grantNotice.Token, l.grantNotice.OthersWaiting)
	}
	l.grantNotice = wire.Notice{}

	// The client confirms a forced release by releasing the grant (L23). If it still has that grant, settle does so.
	if token := l.forcedNotice.Token; token != 0 && l.tokenToRelease == 0 {
		if l.grant == nil || l.grant.token > token {
			// The forcibly released grant may belong to the queued acquire, which has then lost its place.
			l.tokenToRelease = token
			l.place.isStale = l.place.number != 0
		}
		l.forcedNotice = wire.Notice{}
	}

	revoked := l.revokeNotice
	g := l.grant
	switch {
	case revoked.Token <= l.releasedToken:
		// There is no revoke, or its grant is already released.
	case g != nil && g.token == revoked.Token:
		if !revoked.KeepsShared {
			l.yield(demandRelease)
		} else if g.mode == Exclusive {
			l.yield(demandShare)
		}
	case g != nil:
		// The revoke is not for the current grant.
	case l.place.number != 0 || l.tokenToRelease != 0:
		// The revoke may be for a grant that is still on its way.
		return
	default:
		// The client does not know about this grant, which blocks other sessions until it is released (L12).
		l.tokenToRelease = revoked.Token
	}
	l.revokeNotice = wire.Notice{}
}

func (l *lock) onGranted(asked place, token uint64, othersWaiting bool) {
	l.place, l.grant = place{}, &grant{token: token, mode: asked.mode, requestNumber: asked.number}
	l.session.onToken(token)
	if othersWaiting {
		l.yield(demandRelease)
	}
}

// yield limits how many local users are served before other sessions get the lock (L14).
func (l *lock) yield(wanted demand) {
	s := l.session
	g := l.grant
	if g.demand == demandNothing {
		g.lastAdmittedArrival = s.arrivals
		g.startsLeft = yieldStartsMax
		g.startsUntil = s.now.mono + yieldTime
	}
	if wanted >= g.demand {
		g.demand = wanted
		g.demandedAt = s.now.mono
		s.yieldingLocks[l] = struct{}{}
	}
}

// endRevokes admits new readers again if the session that demanded their lock has given up. It is called when a
// renewal's response lists all pending revokes, and sent is the monotonic time at which that renewal was sent.
func (s *session) endRevokes(sent time.Duration) {
	for l := range s.yieldingLocks {
		if g := l.grant; g == nil || g.demand == demandNothing {
			delete(s.yieldingLocks, l)
		} else if g.demandedAt < sent && l.users > 0 && l.admits(Shared, HotCache) {
			g.demand = demandNothing
			s.markDirty(l)
		}
	}
	s.settle()
}

// admits reports whether the grant and its current users allow another user.
func (l *lock) admits(mode Mode, caching Caching) bool {
	g := l.grant
	switch {
	case g == nil || g.token <= l.forcedToken || g.isSpent || g.mustDowngrade || l.isFlushing || l.hasPendingRequest:
		return false
	case l.users > 0:
		return mode == Shared && !l.isExclusive
	case mode == Exclusive && g.isTokenRead && !caching.isExplicit():
		// The application has read this token, so the next exclusive acquisition needs a new one (C3).
		return false
	default:
		return (mode == Shared || g.mode == Exclusive) && !(g.isSingleAcquisition && g.isUsed())
	}
}

// hasConflictingUser reports whether a local user holds the lock in a mode that conflicts with mode.
func (l *lock) hasConflictingUser(mode Mode) bool {
	return l.users > 0 && !l.isFlushing && (l.isExclusive || mode == Exclusive)
}

func (l *lock) startAcquisition(mode Mode, caching Caching) {
	g := l.grant
	l.users++
	l.isExclusive = mode == Exclusive
	g.acquisitions++
	g.startsLeft--
	g.isSingleAcquisition = g.isSingleAcquisition || caching == NeverCache
	g.isExplicit = g.isExplicit || caching.isExplicit()
	g.isCachingDecided = g.isCachingDecided || caching == AlwaysCache
	l.endTrial(true)
}

// serve starts waiters in order. A grant's first user is served even if other sessions are waiting, so that every grant
// makes progress.
func (l *lock) serve() {
	g := l.grant
	for w := l.front(); w != nil && w.canStart(); w = l.front() {
		hasTurn := w.arrival <= g.lastAdmittedArrival && g.startsLeft > 0 && l.session.now.mono < g.startsUntil
		if g.demand != demandNothing && g.isUsed() && !hasTurn {
			return
		}
		w.start()
	}
}

// giveBack starts releasing or downgrading the grant, if that is due.
func (l *lock) giveBack() {
	g := l.grant
	w := l.front()
	if l.isFlushing || g.mustDowngrade {
		return
	}
	// A stale critical section is still running under the grant (C11), or a lock set needs it while waiting for its other
	// locks.
	if l.isKeptForStaleSection() || w != nil && l.isAssembling(w) {
		return
	}

	// A session never waits for a lock that it holds (L15, L19).
	needsNewGrant := w != nil && (w.isSet() || w.wants[0].mode == Exclusive)
	mustRelease := g.isSpent || g.isSingleAcquisition || !g.isUsed() || g.demand == demandRelease || needsNewGrant
	switch {
	case l.users == 0 && mustRelease:
		l.warnIfUnderStaleSection()
		g.isSpent = true
		l.flush(false)
	case g.demand == demandShare && !l.isExclusive && !g.isSpent && !needsNewGrant:
		// The other sessions only want to read, so a downgrade is enough, and local readers can continue.
		l.flush(true)
	case l.users == 0:
		// Nothing needs the idle grant, so the caching rules decide (C1).
		staysCached := g.isExplicit || g.isHot
		if staysCached && !g.isCachingDecided {
			staysCached = l.beginTrial()
		}
		if !staysCached {
			g.isSpent = true
			l.flush(false)
		}
	}
}

// isAssembling reports whether the lock set's request has a queue position or a usable grant for this lock.
func (l *lock) isAssembling(w *waiter) bool {
	g := l.grant
	return w.number != 0 &&
		(l.place.number == w.number || g != nil && g.requestNumber == w.number && g.token > l.forcedToken)
}
