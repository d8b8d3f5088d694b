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

// session is one registration with the cluster, with its lease and everything that it holds. It
// survives changes of the connection. One mutex guards it, and no code blocks or calls the program
// while it has this mutex.
type session struct {
	client  *Client
	config  *Config
	id      uint64
	nonce   wire.Uint128
	cluster wire.Cluster
	// The session belongs to a fake guard of a test, and has no cluster.
	isFake bool
	// No fence refuses that guard.
	hasAnyToken bool
	// Ends with the session, and stops its goroutines.
	context context.Context
	cancel  context.CancelFunc

	*lineage
	// Signals each step of the session while it closes.
	stepped sync.Cond
	// The clocks when the mutex was locked.
	now   instant
	lease lease
	// Whether the lease is in force. If not, no user starts and no hook runs.
	isLive bool
	// Nil unless the lease has run out.
	outage *outage
	// Error for new users while the session closes and after its end, or nil.
	refusesUsers error
	// Whether that error also applies to callers with the context of a hook.
	refusesHooks bool
	// Why the session has ended, or nil.
	ended error

	locks   map[string]*lock
	permits permits
	// Transfers that are not sent yet, and claims without a result. They are rare, so a lock has no field for them.
	transfers map[*lock]*transfer
	claims    map[*lock][]*claim
	// Holds that count as users, and stale critical sections. The values are of type *hold.
	holds list.List
	// Number of waiters so far, and of values and marks.
	waiters, writes uint64
	// Number of tries that have succeeded since the last one failed, apart from those of cached locks.
	successfulTries atomic.Int64
	// Whether a lookup of a holder was denied. Further ones would fill the member's log with denials.
	isListingDenied atomic.Bool
	// Locks whose grants other sessions have demanded.
	yielding map[*lock]struct{}
	// Locks whose facts have changed.
	touched []*lock
	cache   cache
	outbox  outbox

	flushes []flush
	// Number of goroutines that run hooks.
	flushers int
	// Whether a hook has returned since the last tick.
	hasFlushed bool
	// Number of goroutines that wait for a lock or permit.
	waiting int
	// Last error of a hook.
	flushError error

	// Calls keepTime.
	timer *time.Timer
	// Whether the timer is set for longer than its usual interval.
	isResting bool
	// Whether a hold may have a context, which must end without a call by the program.
	hasContexts bool

	// Connection to the primary, or nil.
	link *link
	// Closed while there is a link.
	linked chan struct{}
	pace   pace
}

// lineage has what the successive sessions of one client share.
type lineage struct {
	// The mutex of each session.
	mu sync.Mutex
	// Stale critical sections by the name of each of their locks (C11).
	staleSections map[string][]*hold
	tries         pendingTries
	// Greatest token or session id so far. The cluster takes both from one counter.
	greatestToken uint64
	longWaits     longWaits
	// Calls that wait, if the client has a listener. The values are of type *observation.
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
	s.yielding = map[*lock]struct{}{}
	s.cache.winners = map[string]struct{}{}
	s.cache.score = 1
	return s
}

// enter locks the mutex and ends the lease if its time is over. So no step depends on a timer, and a
// renewal that arrives too late revives no lost guard (L10).
func (s *session) enter() {
	s.mu.Lock()
	s.onEntered()
}

func (s *session) onEntered() {
	s.now = s.config.clock()
	if s.isResting {
		s.setTimer(0)
	}
	if s.isLive && s.lease.left(s.now) == 0 {
		s.isLive = false
		s.pace.lastKeepAlive = 0
		s.outage = &outage{lease: s.lease, ended: make(chan struct{})}
		s.client.warn("plumeria: session %d is suspended because its lease expired; do not rely on its locks while "+
			"the client tries to renew the lease", s.id)
		s.client.onChange(ChangeSuspended)
	}
	if s.outage != nil {
		s.endGraces()
	}
}

// after calls step with the mutex after this time.
func (s *session) after(delay time.Duration, step func()) *time.Timer {
	return time.AfterFunc(delay, func() {
		s.enter()
		defer s.mu.Unlock()
		step()
		s.settle()
	})
}

// lock returns the state of a name. Settling removes it again when it is not needed.
func (s *session) lock(name string) *lock {
	l := s.locks[name]
	if l == nil {
		l = &lock{session: s, name: name}
		l.sending.owner = l
		s.locks[name] = l
	}
	return l
}

// touch records that facts of the lock have changed. The next call of settle acts on them.
func (s *session) touch(l *lock) { s.touched = append(s.touched, l) }

// settle settles these locks and all touched ones.
func (s *session) settle(locks ...*lock) {
	s.touched = append(s.touched, locks...)
	// Settling a lock can touch further ones, so the list can grow during this loop.
	for i := 0; i < len(s.touched); i++ {
		if s.ended == nil {
			s.touched[i].settle()
		}
		s.touched[i] = nil
	}
	s.touched = s.touched[:0]
	if s.refusesUsers != nil {
		s.stepped.Broadcast()
	}
}

// wake makes the connection ask for the requests that are due.
func (s *session) wake() {
	if s.link != nil {
		s.link.conn.Wake()
	}
}

// isServed reports whether a primary answers, as far as the client knows.
func (s *session) isServed() bool {
	return s.isLive && s.link != nil && s.link.isAnswering()
}

// onNotices passes each notice to its lock or permit. It returns whether a revoke was new to the client.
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
		s.touch(l)
	}
	s.settle()
	return isNews
}

// renew starts the lease anew from the time at which an answered keep-alive was sent (L2).
func (s *session) renew(sent instant) {
	if sent.mono < s.lease.start.mono {
		return
	}
	s.lease = lease{length: s.lease.length, start: sent}
	if s.isLive || s.lease.left(s.now) == 0 {
		return
	}

	// The renewal ends an outage, so users can start again.
	close(s.outage.ended)
	s.isLive = true
	s.outage = nil
	s.client.warn("plumeria: session %d has renewed its lease", s.id)
	s.client.onChange(ChangeResumed)
	for _, l := range s.locks {
		s.touch(l)
	}
	for p := range s.permits.all {
		p.settle()
	}
	s.settle()
}

// refuseUsers fails all waiters, and all later calls. Hooks are exempt until refusesHooks is set.
func (s *session) refuseUsers(err error) {
	if s.refusesUsers == nil {
		s.refusesUsers = err
	}
	for _, l := range s.locks {
		for w := range valuesOf[*waiter](&l.waiters) {
			if s.refuses(w.options) {
				w.finish(err)
			}
		}
	}
	for l := range s.claims {
		for _, c := range l.claims() {
			if s.refuses(c.options) {
				c.finish(err)
			}
		}
	}
	for p := range s.permits.all {
		if s.refuses(p.options) {
			p.finish(err)
		}
	}
}

func (s *session) refuses(o options) bool {
	return s.refusesUsers != nil && (s.refusesHooks || !o.isOfHook)
}

// end ends the session on this side.
func (s *session) end(cause error) {
	if s.ended != nil {
		return
	}
	isLoss := cause == errSessionGone && s.refusesUsers == nil
	s.ended = cause
	s.isLive = false
	s.refusesHooks = true
	s.client.current.CompareAndSwap(s, nil)
	s.loseAll(cause.Error(), 0, func(*hold) bool { return true })
	s.refuseUsers(cause)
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
