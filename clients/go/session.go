package plumeria

import (
	"container/list"
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// session is one registration with the cluster, including its lease and everything it holds. It survives reconnects.
// One mutex guards it, and no code may block or call into the application while holding that mutex.
type session struct {
	client  *Client
	config  *Config
	id      uint64
	nonce   wire.Uint128
	cluster wire.Cluster
	// The session belongs to a test's fake guard, and has no cluster.
	isFake bool
	// Every fence accepts that guard.
	passesEveryFence bool
	// Cancelled when the session ends, which stops its goroutines.
	context context.Context
	cancel  context.CancelFunc

	*lineage
	// Signalled after each step while the session is closing.
	stepped sync.Cond
	// Clock readings from when the mutex was locked.
	now   instant
	lease lease
	// Whether the lease is valid. If not, no users start and no hooks run.
	isLive bool
	// Nil unless the lease has run out.
	outage *outage
	// Error for new users once the session is closing or has ended, or nil.
	acquireError error
	// Whether that error also applies to calls from revoke hooks.
	rejectsHooks bool
	// Why the session has ended, or nil.
	endCause error

	locks   map[string]*lock
	permits permits
	// Unsent transfers and unresolved claims. They are too rare to justify fields in lock.
	transfers map[*lock]*transfer
	claims    map[*lock][]*claim
	// Holds that count as users, and stale critical sections. The values are of type *hold.
	holds list.List
	// Number of waiters so far, and of values and marks written.
	arrivals, writeCount uint64
	// Number of successful tries since the last failed one, not counting tries of cached locks.
	successfulTries atomic.Int64
	// Whether a holder lookup was denied. More lookups would fill the member's log with denials.
	isListingDenied atomic.Bool
	// Locks whose grants other sessions have demanded.
	yieldingLocks map[*lock]struct{}
	// Locks whose facts have changed.
	dirtyLocks []*lock
	cache      cache
	outbox     outbox

	flushes []flush
	// Number of goroutines running hooks.
	flushers int
	// Whether a hook has returned since the last tick.
	hasFlushed bool
	// Number of goroutines waiting for a lock or permit.
	waitingCount int
	// The last error returned by a hook.
	flushError error

	// Calls runTimedWork.
	timer *time.Timer
	// Whether the timer is set for longer than its usual interval.
	isResting bool
	// Whether any hold may have a context, which must be cancelled even if the application makes no calls.
	hasContexts bool

	// Connection to the primary, or nil.
	link *link
	// Closed while there is a link.
	linked chan struct{}
	pace   pace
}

// lineage holds the state shared by a client's successive sessions.
type lineage struct {
	// Serves as the mutex for every session.
	mu sync.Mutex
	// Stale critical sections, indexed by the name of each lock they held (C11).
	staleSections map[string][]*hold
	tries         pendingTries
	// Highest token or session ID seen so far. The cluster draws both from one counter.
	greatestToken uint64
	longWaits     longWaits
	// Waiting calls, if the client has a listener. The values are of type *observation.
	waits list.List
}

func (l *lineage) onToken(token uint64) {
	if token > l.greatestToken {
		l.greatestToken = token
	}
}

func newSession(c *Client, id uint64, nonce wire.Uint128, opened lease) *session {
	s := &session{client: c, config: &c.config, lineage: &c.lineage, id: id, nonce: nonce, lease: opened, isLive: true}
	s.context, s.cancel = context.WithCancel(context.Background())
	// The first link starts the timer.
	s.timer = time.AfterFunc(math.MaxInt64, s.onTimer)
	s.stepped.L = &s.mu
	s.outbox.session = s
	s.locks = map[string]*lock{}
	s.linked = make(chan struct{})
	s.permits = newPermits()
	s.transfers = map[*lock]*transfer{}
	s.claims = map[*lock][]*claim{}
	s.yieldingLocks = map[*lock]struct{}{}
	s.cache.winners = map[string]struct{}{}
	s.cache.score = 1
	return s
}

// enter locks the mutex, and expires the lease if its time is up. That way, no step depends on a timer firing, and a
// late renewal cannot revive a lost guard (L10).
func (s *session) enter() {
	s.mu.Lock()
	s.onEntered()
}

func (s *session) onEntered() {
	s.now = s.config.clock()
	if s.isResting {
		s.setTimer(0)
	}
	if s.isLive && s.lease.remaining(s.now) == 0 {
		s.isLive = false
		s.pace.lastKeepAliveAt = 0
		s.outage = &outage{lease: s.lease, ended: make(chan struct{})}
		s.client.warn("plumeria: session %d is suspended because its lease expired; do not rely on its locks while "+
			"the client tries to renew the lease", s.id)
		s.client.onChange(ChangeSuspended)
	}
	if s.outage != nil {
		s.endGracePeriods()
	}
}

// after calls step after a delay, with the mutex held.
func (s *session) after(delay time.Duration, step func()) *time.Timer {
	return time.AfterFunc(delay, func() {
		s.enter()
		defer s.mu.Unlock()
		step()
		s.settle()
	})
}

// lock returns the state for a name, creating it if necessary. Settling removes it once it is no longer needed.
func (s *session) lock(name string) *lock {
	l := s.locks[name]
	if l == nil {
		l = &lock{session: s, name: name}
		l.outboxEntry.owner = l
		s.locks[name] = l
	}
	return l
}

// markDirty records that the lock's facts have changed, so that the next call to settle acts on them.
func (s *session) markDirty(l *lock) { s.dirtyLocks = append(s.dirtyLocks, l) }

// settle settles these locks and all dirty ones.
func (s *session) settle(locks ...*lock) {
	s.dirtyLocks = append(s.dirtyLocks, locks...)
	// Settling a lock can mark others dirty, so the list may grow during this loop.
	for i := 0; i < len(s.dirtyLocks); i++ {
		if s.endCause == nil {
			s.dirtyLocks[i].settle()
		}
		s.dirtyLocks[i] = nil
	}
	s.dirtyLocks = s.dirtyLocks[:0]
	if s.acquireError != nil {
		s.stepped.Broadcast()
	}
}

// wake makes the connection send the requests that are due.
func (s *session) wake() {
	if s.link != nil {
		s.link.conn.Wake()
	}
}

// isServed reports whether a primary is responding, as far as the client knows.
func (s *session) isServed() bool {
	return s.isLive && s.link != nil && s.link.isAnswering()
}

// onNotices passes each notice to its lock or permit. It reports whether any revoke was new to the client.
func (s *session) onNotices(notices []wire.Notice) (isNews bool) {
	for _, notice := range notices {
		switch notice.Kind {
		case wire.NoticePermitGranted, wire.NoticePermitForced:
			s.onPermitNotice(notice)
			continue
		case wire.NoticeRecover:
			continue
		}
		l := s.lock(notice.Name)
		g := l.grant
		if notice.Kind == wire.NoticeRevoke && g != nil && g.token == notice.Token {
			demandsChange := g.mode == Exclusive || !notice.KeepsShared
			if demandsChange && g.demand == demandNothing {
				isNews = true
			}
		}
		l.onNotice(notice)
		s.markDirty(l)
	}
	s.settle()
	return isNews
}

// renew restarts the lease from the time when the answered keep-alive was sent (L2).
func (s *session) renew(sent instant) {
	if sent.mono < s.lease.start.mono {
		return
	}
	s.lease = lease{length: s.lease.length, start: sent}
	if s.isLive || s.lease.remaining(s.now) == 0 {
		return
	}

	// The renewal ends an outage, so users can start again.
	close(s.outage.ended)
	s.isLive = true
	s.outage = nil
	s.client.warn("plumeria: session %d has renewed its lease", s.id)
	s.client.onChange(ChangeResumed)
	for _, l := range s.locks {
		s.markDirty(l)
	}
	for p := range s.permits.all {
		p.settle()
	}
	s.settle()
}

// rejectUsers fails all waiters, and all later calls. Hooks are exempt until rejectsHooks is set.
func (s *session) rejectUsers(err error) {
	if s.acquireError == nil {
		s.acquireError = err
	}
	for _, l := range s.locks {
		for w := range valuesOf[*waiter](&l.waiters) {
			if s.rejects(w.options) {
				w.finish(err)
			}
		}
	}
	for l := range s.claims {
		for _, c := range l.claims() {
			if s.rejects(c.options) {
				c.finish(err)
			}
		}
	}
	for p := range s.permits.all {
		if s.rejects(p.options) {
			p.finish(err)
		}
	}
}

func (s *session) rejects(o options) bool {
	return s.acquireError != nil && (s.rejectsHooks || !o.isFromHook)
}

// end ends the session on the client side.
func (s *session) end(cause error) {
	if s.endCause != nil {
		return
	}
	isLoss := cause == errSessionGone && s.acquireError == nil
	s.endCause = cause
	s.isLive = false
	s.rejectsHooks = true
	s.client.current.CompareAndSwap(s, nil)
	s.loseAll(cause.Error(), 0, func(*hold) bool { return true })
	s.rejectUsers(cause)
	s.settle()
	s.cancel()
	s.isResting = false
	s.timer.Stop()
	if s.link != nil {
		s.link.conn.Close(cause)
		s.link = nil
	}
	if isLoss {
		s.client.warn("plumeria: session %d is lost, along with all its locks; stop any work that relies on them", s.id)
		s.client.onChange(ChangeLost)
		if s.config.OnSessionLost != nil {
			go s.config.OnSessionLost()
		}
	}
}
