package plumeria

import (
	"container/list"
	"sync/atomic"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

const (
	// More than one submission in flight hides the round trip. A small number lets batches grow.
	submissionsMax = 4
	// The same limit while a user waits for the write of its release.
	urgentSubmissionsMax = 32
	// Longest wait for that write (C2). It is far above the scheduling delays of a busy host.
	writeWait = time.Second
	// Pause after a server said that it is busy.
	busyPause = 20 * time.Millisecond
)

// priority is the kind of request that is due.
type priority uint8

const (
	notDue priority = iota
	// A release, cancel or downgrade.
	freeing
	repeating
	asking
)

// A submission is filled in this order. Each kind has a share, so that none starves under load.
var shares = [...]struct {
	priority priority
	most     int
}{{freeing, 192}, {repeating, 48}, {asking, wire.SubmissionMax}, {freeing, wire.SubmissionMax}}

// requester is a lock or a permit.
type requester interface {
	// nextRequest returns nil if no request is needed any more.
	nextRequest() *request
}

// outboxEntry is the place of a requester in the outbox.
type outboxEntry struct {
	owner requester
	// Nil unless a request is due.
	entry    *list.Element
	priority priority
	// Closed when the next request is written. Nil if no user waits for that.
	written chan struct{}
}

func (t *outboxEntry) whenWritten() chan struct{} {
	if t.written == nil {
		t.written = make(chan struct{})
	}
	return t.written
}

// request keeps its number until it has an outcome, so the cluster executes it once (L20).
type request struct {
	wire.Request
	answered func(number uint64, outcome wire.Outcome)
	// Returns the request to send in place of a repetition. Nil if that is always the request itself.
	repeated   func() *request
	isAnswered bool
	written    chan struct{}
}

// outbox has the requests of a session. The session's mutex guards it.
type outbox struct {
	session *session
	// By priority. The values are of type *outboxEntry.
	due [asking + 1]list.List
	// Requests whose submission was refused or whose connection has ended.
	again []*request
	// Numbered requests from the floor on, in the order of their numbers.
	window []*request
	last   uint64
	// Number of users that wait for a write.
	awaited atomic.Int32
}

// setDue adds a requester, or removes one whose users have given up (C7).
func (o *outbox) setDue(t *outboxEntry, due priority) {
	if t.priority == due {
		return
	}
	if t.entry != nil {
		o.due[t.priority].Remove(t.entry)
	}
	if t.priority, t.entry = due, nil; due != notDue {
		t.entry = o.due[due].PushBack(t)
		o.session.wake()
	}
}

func (o *outbox) hasDue() bool {
	return o.due[freeing].Len()+o.due[repeating].Len()+o.due[asking].Len() > 0
}

// awaitWrites unlocks the session. It returns when these requests have left the process, the connection
// has ended, or writeWait has passed. In the last case, it marks the link as stalled.
func (o *outbox) awaitWrites(writes []chan struct{}) {
	k := o.session.link
	o.awaited.Add(1)
	defer o.awaited.Add(-1)
	o.session.mu.Unlock()
	timeout := time.After(writeWait)
	for _, written := range writes {
		select {
		case <-written:
		case <-k.done:
			return
		case <-timeout:
			o.session.mu.Lock()
			k.isStalled = true
			o.session.mu.Unlock()
			return
		}
	}
}

func (o *outbox) number(command wire.Command, answered func(uint64, wire.Outcome)) *request {
	o.last++
	r := &request{Number: o.last, Command: command, answered: answered}
	o.window = append(o.window, r)
	return r
}

// floor returns the lowest number without an outcome.
func (o *outbox) floor() uint64 {
	for len(o.window) > 0 && o.window[0].isAnswered {
		o.window[0], o.window = nil, o.window[1:]
	}
	return o.last + 1 - uint64(len(o.window))
}

// take returns the requests of the next submission.
func (o *outbox) take(onlyFrees bool) []*request {
	var batch []*request
	for len(batch) < wire.SubmissionMax && len(o.again) > 0 {
		r := o.again[0]
		if r.repeated != nil {
			r = r.repeated()
		}
		batch = append(batch, r)
		o.again = o.again[1:]
	}
	hasRoom := func() bool { return len(batch) < wire.SubmissionMax && o.last+1 < o.floor()+wire.RequestWindow }
	for _, share := range shares {
		if onlyFrees && share.priority != freeing {
			continue
		}
		for due, left := &o.due[share.priority], share.most; left > 0 && due.Len() > 0 && hasRoom(); left-- {
			next := due.Front().Value.(*outboxEntry)
			o.setDue(next, notDue)
			if r := next.owner.nextRequest(); r != nil {
				r.written, next.written = next.written, nil
				batch = append(batch, r)
			}
		}
	}
	return batch
}

// submit sends the requests that are due. The connection calls it before each write.
func (k *link) submit() (written []chan struct{}) {
	s := k.session
	s.mu.Lock()
	defer s.mu.Unlock()
	// The write of a keep-alive does not end the rest of the timer.
	if !s.outbox.hasDue() && len(s.outbox.again) == 0 {
		return nil
	}
	s.onEntered()
	limit := submissionsMax
	if s.outbox.awaited.Load() > 0 {
		limit = urgentSubmissionsMax
	}
	for s.link == k && len(k.submissions) < limit && s.now.mono >= k.busyUntil {
		// Acquires leave most of the window to releases.
		onlyFrees := k.requestsInFlight() >= submissionsMax*wire.SubmissionMax
		sent := &submission{requests: s.outbox.take(onlyFrees), sent: s.now.mono}
		if len(sent.requests) == 0 {
			break
		}
		requests := make([]wire.Request, len(sent.requests))
		for i, r := range sent.requests {
			requests[i] = r.Request
			if r.written != nil {
				written, r.written = append(written, r.written), nil
			}
		}
		k.submissions = append(k.submissions, sent)
		send(k, wire.Submit(s.id, s.outbox.floor(), requests), func(outcomes []wire.Outcome, refusal *wire.Refusal) {
			k.onSubmitted(sent, outcomes, refusal)
		})
	}
	return written
}

func (k *link) requestsInFlight() (count int) {
	for _, sent := range k.submissions {
		count += len(sent.requests)
	}
	return count
}

// submission is a batch of requests in flight.
type submission struct {
	requests []*request
	sent     time.Duration
}

func (k *link) onSubmitted(sent *submission, outcomes []wire.Outcome, refusal *wire.Refusal) {
	s := k.session
	if refusal == nil && len(outcomes) != len(sent.requests) {
		k.conn.Close(wire.Malformed("%d results for %d requests", len(outcomes), len(sent.requests)))
		return
	}
	k.submissions = without(k.submissions, sent)
	if refusal != nil {
		s.outbox.again = append(s.outbox.again, sent.requests...)
		k.busyUntil = s.now.mono + busyPause
		s.after(busyPause, s.wake)
		k.onRefusal(refusal)
		return
	}
	k.hasServed = true
	k.isStalled = false
	k.usualAnswer.add(s.now.mono - sent.sent)
	for i, r := range sent.requests {
		if outcomes[i].Kind == wire.SessionGone {
			s.end(errSessionGone)
			return
		}
		if outcomes[i].Kind == wire.LimitReached && r.Command.OnlyFrees() {
			// A full cluster has a small window. The request holds the floor, so the window reaches it.
			s.outbox.again = append(s.outbox.again, r)
			continue
		}
		r.isAnswered = true
		r.answered(r.Number, outcomes[i])
	}
	if s.outbox.hasDue() || len(s.outbox.again) > 0 {
		s.wake()
	}
}
