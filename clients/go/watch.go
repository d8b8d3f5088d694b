package plumeria

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// EventKind identifies the type of a watch event.
type EventKind string

// The kinds of event.
const (
	// EventState means that the watch has read the full state. It is the first event, and is repeated if changes were
	// missed, either after a failover or because the application read too slowly.
	EventState EventKind = "state"
	// EventSilent means that no primary has responded for one lease, so the locks may have changed.
	EventSilent EventKind = "silent"
	// EventResumed means that a primary is responding again.
	EventResumed EventKind = "resumed"

	EventGranted    EventKind = "granted"
	EventDowngraded EventKind = "downgraded"
	EventPublished  EventKind = "published"
	EventReleased   EventKind = "released"
	// EventLost means that the holder's lease expired, or that an operator forcibly released the lock.
	EventLost    EventKind = "lost"
	EventWaiting EventKind = "waiting"
	// EventLeft means that a waiter left the queue without acquiring the lock.
	EventLeft EventKind = "left"
)

// Indexed by the variant number on the wire.
var changeKinds = [...]EventKind{
	EventGranted, EventDowngraded, EventPublished, EventReleased, EventLost, EventWaiting, EventLeft,
}

// Event is a single notification from a watch. [Watch.Lock] and [Watch.Locks] return the resulting state.
type Event struct {
	Kind EventKind
	// Op is the number of the op that made the change, or after which the state was read.
	Op uint64
	// Name is the name of the lock that changed, or "".
	Name string
	// Session is the affected session, or 0.
	Session uint64
}

// How long the server may wait for a change, normally and while watches must take turns on a connection.
const (
	watchWait       = 10 * time.Second
	watchWaitInTurn = 250 * time.Millisecond
)

// A request outlives its Next call by this long, so that an application can poll with short timeouts. Reading the full
// state is given more time, because it can take many pages.
const (
	fetchGrace = 250 * time.Millisecond
	readGrace  = 5 * time.Second
)

// Watch streams changes to locks. It reports each change once and in order, or else reports the full state again (L26).
// It survives failovers and lost sessions, and does not need to be closed. It is not safe for concurrent use.
type Watch struct {
	client  *Client
	prefix  string
	isExact bool

	locks    locksByName
	position *position
	// Changes that have been fetched but not yet reported.
	changes []wire.Event
	// The request in progress, or nil.
	question   *question
	isSilent   atomic.Bool
	hasResumed bool
	// When to report the current outage, or zero. It persists across calls to Next, whose timeouts may be shorter.
	silentFrom time.Time
}

// position is a position in one cluster's history of changes.
type position struct {
	wire.Position
	cluster wire.Cluster
}

func (s *session) positionAt(p *wire.Position) *position {
	if p == nil {
		return nil
	}
	return &position{*p, s.cluster}
}

type question struct {
	answers chan watchAnswer
	cancel  context.CancelFunc
	// Cancels the request unless Next is called again (C7). May be nil.
	cancelTimer *time.Timer
}

type locksByName map[string]*LockState

type watchAnswer struct {
	// The state after op, or nil if only changes were fetched.
	locks    locksByName
	op       uint64
	changes  []wire.Event
	position *position
	err      error
	// The request was cancelled, so only position is meaningful.
	isCancelled bool
}

// Watch returns a watch on all locks whose names start with prefix.
func (c *Client) Watch(prefix string) *Watch { return &Watch{client: c, prefix: prefix} }

// WatchLock returns a watch on the single lock with this name.
func (c *Client) WatchLock(name string) *Watch { return &Watch{client: c, prefix: name, isExact: true} }

// Lock returns a lock's state as of the last event.
func (w *Watch) Lock(name string) LockState {
	if lock := w.locks[name]; lock != nil {
		return lock.clone()
	}
	return LockState{Name: name}
}

// Locks returns the locks that had a holder or waiter as of the last event, sorted by name.
func (w *Watch) Locks() []LockState {
	locks := make([]LockState, 0, len(w.locks))
	for _, lock := range w.locks {
		locks = append(locks, lock.clone())
	}
	slices.SortFunc(locks, func(a, b LockState) int { return cmp.Compare(a.Name, b.Name) })
	return locks
}

// Next waits for the next event. No event is lost if ctx is cancelled or times out.
func (w *Watch) Next(ctx context.Context) (Event, error) {
	if w.isExact {
		if err := checkName(w.prefix); err != nil {
			return Event{}, err
		}
	} else if err := checkPrefix("the prefix", w.prefix); err != nil {
		return Event{}, err
	}
	for {
		if len(w.changes) > 0 {
			change := w.changes[0]
			w.changes = w.changes[1:]
			w.locks.apply(change)
			return Event{changeKinds[change.Kind], change.Op, change.Name, change.Party.Session}, nil
		}
		if w.hasResumed {
			w.hasResumed = false
			return Event{Kind: EventResumed}, nil
		}
		q := w.currentRequest()
		changed := w.client.changes.next()
		// Nil except during an outage, so that thousands of idle watches cause no wake-ups.
		var outageLasts <-chan time.Time
		if left, isCutOff := w.untilSilence(); isCutOff && left <= 0 {
			w.isSilent.Store(true)
			return Event{Kind: EventSilent}, nil
		} else if isCutOff {
			outageLasts = time.After(left)
		}
		select {
		case answer := <-q.answers:
			if w.question = nil; answer.err != nil {
				return Event{}, answer.err
			}
			if w.changes, w.position = answer.changes, answer.position; answer.isCancelled {
				continue
			}
			w.hasResumed = !w.client.isCutOff() && w.isSilent.Swap(false)
			if answer.locks != nil {
				w.locks = answer.locks
				return Event{Kind: EventState, Op: answer.op}, nil
			}
		case <-changed:
		case <-outageLasts:
		case <-ctx.Done():
			grace := fetchGrace
			if w.position == nil {
				grace = readGrace
			}
			q.cancelTimer = time.AfterFunc(grace, q.cancel)
			return Event{}, &Error{Kind: ctx.Err()}
		}
	}
}

// untilSilence returns how long until the watch reports the current outage, if there is one to report.
func (w *Watch) untilSilence() (left time.Duration, isCutOff bool) {
	if w.isSilent.Load() || !w.client.isCutOff() {
		w.silentFrom = time.Time{}
		return 0, false
	}
	if w.silentFrom.IsZero() {
		// The first session, or the one after a loss, usually opens within this time.
		w.silentFrom = time.Now().Add(w.client.config.Lease / 20)
	}
	return time.Until(w.silentFrom), true
}

// currentRequest returns the request in progress, starting one if necessary.
func (w *Watch) currentRequest() *question {
	if w.question == nil {
		ctx, cancel := context.WithCancel(context.Background())
		q := &question{answers: make(chan watchAnswer, 1), cancel: cancel}
		from := w.position
		w.question = q
		go func() {
			defer cancel()
			q.answers <- w.ask(ctx, from)
		}()
	} else if w.question.cancelTimer != nil {
		w.question.cancelTimer.Stop()
	}
	return w.question
}

// isCutOff reports whether the client is open but has no valid lease.
func (c *Client) isCutOff() bool {
	s := c.current.Load()
	if s == nil {
		return c.context.Err() == nil
	}
	s.enter()
	defer s.mu.Unlock()
	return !s.isLive && s.acquireError == nil
}

// ask fetches the next changes. If there is no position, or changes were lost, it reads the full state instead.
func (w *Watch) ask(ctx context.Context, from *position) watchAnswer {
	for {
		answer, err := withSession(ctx, w.client, nil, func(s *session) (watchAnswer, error) {
			if from == nil || from.cluster != s.cluster {
				from = nil
				return w.read(ctx, s)
			}
			changes, err := w.fetch(ctx, s, from.Position, watchWait)
			return watchAnswer{changes: changes.Events, position: s.positionAt(changes.Position)}, err
		})
		switch {
		case err != nil && ctx.Err() != nil:
			return watchAnswer{position: from, isCancelled: true}
		case errors.Is(err, ErrUnavailable) && !errors.Is(err, errSmallerTokens):
		case err != nil || answer.position != nil:
			answer.err = err
			return answer
		default:
			from = nil
		}
	}
}

func (w *Watch) covers(name string) bool { return !w.isExact || name == w.prefix }

func (w *Watch) fetch(ctx context.Context, s *session, from wire.Position, wait time.Duration) (wire.Changes, error) {
	changes, err := callWith(ctx, s, fetchCall, func(isFull bool) wire.Call[wire.Changes] {
		if w.isSilent.Load() {
			wait = min(wait, callRetryDelay)
		} else if isFull {
			wait = min(wait, watchWaitInTurn)
		}
		return wire.FetchChanges(w.prefix, from, wait)
	})
	changes.Events = slices.DeleteFunc(changes.Events, func(event wire.Event) bool { return !w.covers(event.Name) })
	return changes, err
}

// read returns the state as of the last page's op. Earlier pages reflect earlier ops, so it applies the changes that
// they are missing. If those changes were lost, the result has no position.
func (w *Watch) read(ctx context.Context, s *session) (watchAnswer, error) {
	answer := watchAnswer{locks: locksByName{}}
	limit := uint32(wire.PageMax)
	if w.isExact {
		limit = 1
	}
	// Last name and op of each page but the last.
	var lasts []string
	var ops []uint64
	for after := ""; ; {
		page, err := call(ctx, s, wire.ReadLocks(w.prefix, after, limit, true))
		if err != nil || page.Position == nil {
			return watchAnswer{}, err
		}
		if answer.op = page.Op; answer.position == nil {
			answer.position = s.positionAt(page.Position)
		} else if page.Position.Watch != answer.position.Watch {
			// A deposed primary can still answer for the first page's watch, but does not have its successor's changes.
			return watchAnswer{}, nil
		}
		for _, lock := range page.Locks {
			if after = lock.Name; w.covers(lock.Name) {
				answer.locks[lock.Name] = stateOf(lock)
			}
		}
		if !page.HasMore || w.isExact {
			break
		}
		lasts = append(lasts, after)
		ops = append(ops, page.Op)
	}
	for isBehind := len(ops) > 0; isBehind; {
		changes, err := w.fetch(ctx, s, answer.position.Position, 0)
		if err != nil || changes.Position == nil {
			return watchAnswer{}, err
		}
		answer.position = s.positionAt(changes.Position)
		for _, event := range changes.Events {
			if page, _ := slices.BinarySearch(lasts, event.Name); event.Op > answer.op {
				answer.changes = append(answer.changes, event)
			} else if page < len(ops) && event.Op > ops[page] {
				answer.locks.apply(event)
			}
		}
		isBehind = len(changes.Events) > 0 && len(answer.changes) == 0
	}
	return answer, nil
}

func (locks locksByName) apply(event wire.Event) {
	lock := locks[event.Name]
	if lock == nil {
		lock = &LockState{Name: event.Name}
		locks[event.Name] = lock
	}
	if lock.apply(event); len(lock.Holders) == 0 && len(lock.Waiters) == 0 {
		delete(locks, event.Name)
	}
}
