package plumeria

import (
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

const (
	// More than one submission in flight hides the round trip. A small number lets batches grow.
	submissionsMax = 4
	// Pause after a server said that it is busy.
	busyPause = 20 * time.Millisecond
)

// requester is a lock or a permit.
type requester interface {
	// nextRequest returns nil if no request is needed any more.
	nextRequest() *request
}

// request keeps its number until it has an outcome, so the cluster executes it once (L20).
type request struct {
	wire.Request
	answered   func(number uint64, outcome wire.Outcome)
	isAnswered bool
}

// outbox has the requests of a session. The session's mutex guards it.
type outbox struct {
	session *session
	due     []requester
	// Requests whose submission was refused or whose connection has ended.
	again []*request
	// Numbered requests from the floor on, in the order of their numbers.
	window []*request
	last   uint64
}

func (o *outbox) add(r requester) {
	o.due = append(o.due, r)
	o.session.wake()
}

func (o *outbox) number(command wire.Command, answered func(uint64, wire.Outcome)) *request {
	o.last++
	r := &request{Request: wire.Request{Number: o.last, Command: command}, answered: answered}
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
func (o *outbox) take() []*request {
	var batch []*request
	for len(batch) < wire.SubmissionMax && len(o.again) > 0 {
		batch, o.again = append(batch, o.again[0]), o.again[1:]
	}
	for len(batch) < wire.SubmissionMax && len(o.due) > 0 && o.last+1 < o.floor()+wire.RequestWindow {
		next := o.due[0]
		o.due[0], o.due = nil, o.due[1:]
		if r := next.nextRequest(); r != nil {
			batch = append(batch, r)
		}
	}
	return batch
}

// submit sends the requests that are due. The connection calls it before each write.
func (k *link) submit() {
	s := k.session
	s.enter()
	defer s.mu.Unlock()
	for s.link == k && len(k.submissions) < submissionsMax && s.now.mono >= k.busyUntil {
		sent := &submission{requests: s.outbox.take(), sent: s.now.mono}
		if len(sent.requests) == 0 {
			return
		}
		requests := make([]wire.Request, len(sent.requests))
		for i, r := range sent.requests {
			requests[i] = r.Request
		}
		k.submissions = append(k.submissions, sent)
		send(k, wire.Submit(s.id, s.outbox.floor(), requests), func(outcomes []wire.Outcome, refusal *wire.Refusal) {
			k.onSubmitted(sent, outcomes, refusal)
		})
	}
}

// submission is a batch of requests in flight.
type submission struct {
	requests []*request
	sent     time.Duration
}

func (k *link) onSubmitted(sent *submission, outcomes []wire.Outcome, refusal *wire.Refusal) {
	s := k.session
	if refusal == nil && len(outcomes) != len(sent.requests) {
		k.conn.Close(wire.ErrMalformed)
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
	for i, r := range sent.requests {
		if outcomes[i].Kind == wire.SessionGone {
			s.end(errSessionGone)
			return
		}
		r.isAnswered = true
		r.answered(r.Number, outcomes[i])
	}
	if len(s.outbox.due) > 0 || len(s.outbox.again) > 0 {
		s.wake()
	}
}
