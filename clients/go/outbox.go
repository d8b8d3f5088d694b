package plumeria

import (
	"container/list"
	"sync/atomic"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

const (
	// Having several submissions in flight hides round-trip latency, while keeping the number small lets batches grow.
	submissionsMax = 4
	// The same limit while a user is waiting for its release to be written.
	urgentSubmissionsMax = 32
	// Maximum wait for that write (C2). It is far longer than the scheduling delays on a busy host.
	writeWait = time.Second
	// Delay after a server reports that it is busy.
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

// A submission is filled in this order. Each kind of request gets a share, so that none is starved under load.
var shares = [...]struct {
	priority    priority
	maxRequests int
}{{freeing, 192}, {repeating, 48}, {asking, wire.SubmissionMax}, {freeing, wire.SubmissionMax}}

// requester is a lock or a permit.
type requester interface {
	// nextRequest returns nil if a request is no longer needed.
	nextRequest() *request
}

// outboxEntry is a requester's position in the outbox.
type outboxEntry struct {
	owner requester
	// Nil unless a request is due.
	entry    *list.Element
	priority priority
	// Closed when the next request has been written. Nil if no user is waiting for that.
	written chan struct{}
}

func (t *outboxEntry) whenWritten() chan struct{} {
	if t.written == nil {
		t.written = make(chan struct{})
	}
	return t.written
}

// request keeps its number until it has an outcome, so the cluster executes it only once (L20).
type request struct {
	wire.Request
	onOutcome func(number uint64, outcome wire.Outcome)
	// Returns the request to send when this one must be resent. If nil, the request itself is resent.
	buildResend func() *request
	isAnswered  bool
	written     chan struct{}
}

// outbox holds a session's outgoing requests. The session's mutex guards it.
type outbox struct {
	session *session
	// Indexed by priority. The values are of type *outboxEntry.
	due [asking + 1]list.List
	// Requests to resend, because their submission was rejected or their connection closed.
	resendQueue []*request
	// Requests from the floor onwards, sorted by number.
	window     []*request
	lastNumber uint64
	// Number of users waiting for a write.
	writeWaiters atomic.Int32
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

// awaitWrites unlocks the session, and waits until these requests have been written, the connection closes, or
// writeWait passes. In the last case, it marks the link as stalled.
func (o *outbox) awaitWrites(writes []chan struct{}) {
	k := o.session.link
	o.writeWaiters.Add(1)
	defer o.writeWaiters.Add(-1)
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
	o.lastNumber++
	r := &request{Number: o.lastNumber, Command: command, onOutcome: answered}
	o.window = append(o.window, r)
	return r
}

// floor returns the lowest number without an outcome.
func (o *outbox) floor() uint64 {
	for len(o.window) > 0 && o.window[0].isAnswered {
		o.window[0], o.window = nil, o.window[1:]
	}
	return o.lastNumber + 1 - uint64(len(o.window))
}

// take returns the requests for the next submission.
func (o *outbox) take(onlyFrees bool) []*request {
	var batch []*request
	for len(batch) < wire.SubmissionMax && len(o.resendQueue) > 0 {
		r := o.resendQueue[0]
		if r.buildResend != nil {
			r = r.buildResend()
		}
		batch = append(batch, r)
		o.resendQueue = o.resendQueue[1:]
	}
	hasRoom := func() bool { return len(batch) < wire.SubmissionMax && o.lastNumber+1 < o.floor()+wire.RequestWindow }
	for _, share := range shares {
		if onlyFrees && share.priority != freeing {
			continue
		}
		for due, left := &o.due[share.priority], share.maxRequests; left > 0 && due.Len() > 0 && hasRoom(); left-- {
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
	// Return before onEntered, so that writing a keep-alive does not wake a resting timer.
	if !s.outbox.hasDue() && len(s.outbox.resendQueue) == 0 {
		return nil
	}
	s.onEntered()
	limit := submissionsMax
	if s.outbox.writeWaiters.Load() > 0 {
		limit = urgentSubmissionsMax
	}
	for s.link == k && len(k.submissions) < limit && s.now.mono >= k.busyUntil {
		// Acquires leave most of the window to releases.
		onlyFrees := k.requestsInFlight() >= submissionsMax*wire.SubmissionMax
		sent := &submission{requests: s.outbox.take(onlyFrees), sentAt: s.now.mono}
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
	sentAt   time.Duration
}

func (k *link) onSubmitted(sent *submission, outcomes []wire.Outcome, refusal *wire.Refusal) {
	s := k.session
	if refusal == nil && len(outcomes) != len(sent.requests) {
		k.conn.Close(wire.Malformed("%d results for %d requests", len(outcomes), len(sent.requests)))
		return
	}
	k.submissions = without(k.submissions, sent)
	if refusal != nil {
		s.outbox.resendQueue = append(s.outbox.resendQueue, sent.requests...)
		k.busyUntil = s.now.mono + busyPause
		s.after(busyPause, s.wake)
		k.onRefusal(refusal)
		return
	}
	k.hasServed = true
	k.isStalled = false
	k.averageSubmitTime.add(s.now.mono - sent.sentAt)
	for i, r := range sent.requests {
		if outcomes[i].Kind == wire.SessionGone {
			s.end(errSessionGone)
			return
		}
		if outcomes[i].Kind == wire.LimitReached && r.Command.OnlyFrees() {
			// A full cluster shrinks the request window. This request holds back the floor, so the window will eventually reach
			// it.
			s.outbox.resendQueue = append(s.outbox.resendQueue, r)
			continue
		}
		r.isAnswered = true
		r.onOutcome(r.Number, outcomes[i])
	}
	if s.outbox.hasDue() || len(s.outbox.resendQueue) > 0 {
		s.wake()
	}
}
