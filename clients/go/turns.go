package plumeria

import (
	"runtime"
	"sort"
	"sync"
	"time"
)

// Most dials that the clients of a process start before its other goroutines run.
const turnsAtOnce = 4

// turns lets reconnects that have begun go before new ones. Otherwise thousands of clients in a process that
// lacks CPU time would advance together, and all finish too late. A turn never waits for the network.
type turns struct {
	mu      sync.Mutex
	running int
	// At most one for each search, ordered by latest.
	waiting []*turn
}

type turn struct {
	// Latest time at which a dial can save the client's lease. It is zero without a lease.
	latest time.Time
	begins chan struct{}
}

var dialTurns turns

// await returns when the caller may dial.
func (t *turns) await(latest time.Time) {
	<-t.join(latest)
	runtime.Gosched()
	t.pass(time.Now())
}

func (t *turns) join(latest time.Time) <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	own := &turn{latest, make(chan struct{})}
	if t.running < turnsAtOnce {
		t.running++
		close(own.begins)
		return own.begins
	}
	at := t.firstAfter(latest)
	t.waiting = append(t.waiting, nil)
	copy(t.waiting[at+1:], t.waiting[at:])
	t.waiting[at] = own
	return own.begins
}

// pass ends a turn. The most urgent lease that can still be saved is next.
func (t *turns) pass(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.waiting) == 0 {
		t.running, t.waiting = t.running-1, nil
		return
	}
	at := t.firstAfter(now) % len(t.waiting)
	close(t.waiting[at].begins)
	copy(t.waiting[1:], t.waiting[:at])
	t.waiting = t.waiting[1:]
}

func (t *turns) firstAfter(limit time.Time) int {
	return sort.Search(len(t.waiting), func(i int) bool { return t.waiting[i].latest.After(limit) })
}

// latestDial leaves time for the dial, and for the answer to the first keep-alive. The session can be nil.
func latestDial(s *session) time.Time {
	if s == nil {
		return time.Time{}
	}
	s.enter()
	defer s.mu.Unlock()
	return time.Now().Add(s.lease.left(s.now) - s.lease.tick()*3/2)
}
