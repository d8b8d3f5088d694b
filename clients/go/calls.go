package plumeria

import (
	"context"
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Pause before a call is repeated.
const callPause = 50 * time.Millisecond

// callKind says whether a call may wait at the primary, and for what.
type callKind uint8

const (
	// The answer is due at once, so a late one makes the link late.
	queryCall callKind = iota
	// It waits for changes.
	fetchCall
	// It waits for the holders of a lock.
	questionCall
)

// call asks the primary until it answers, or until ctx or the session ends. The call must be safe to
// repeat.
func call[T any](ctx context.Context, s *session, c wire.Call[T]) (T, error) {
	return callWith(ctx, s, queryCall, func(bool) wire.Call[T] { return c })
}

// query is like call, but gives up if no primary answers for a while.
func query[T any](ctx context.Context, s *session, c wire.Call[T]) (T, error) {
	limited, cancel := context.WithTimeout(ctx, s.answerTimeout())
	defer cancel()
	answer, err := call(limited, s, c)
	if errors.Is(err, ErrUnavailable) {
		err = s.client.unavailable("", ctx.Err())
	}
	return answer, err
}

// answerTimeout takes the mutex.
func (s *session) answerTimeout() time.Duration {
	s.enter()
	defer s.mu.Unlock()
	return s.timeout(answerWait)
}

// callWith is like call. A fetch may wait at the server, and learns whether other fetches need its
// place on the connection.
func callWith[T any](ctx context.Context, s *session, kind callKind, build func(isFull bool) wire.Call[T]) (T, error) {
	var nothing T
	for {
		s.enter()
		k := s.link
		linked := s.linked
		ended := s.ended
		s.mu.Unlock()
		switch {
		case ended != nil:
			return nothing, ended
		case ctx.Err() != nil:
			return nothing, s.client.unavailable("", ctx.Err())
		case k == nil:
			select {
			case <-linked:
			case <-ctx.Done():
			case <-s.context.Done():
			}
			continue
		}
		answer, err := callOnce(ctx, k, kind, build)
		if err == nil {
			return answer, nil
		} else if refusal, ok := errors.AsType[*wire.Refusal](err); ok && finalError(refusal) != nil {
			return nothing, finalError(refusal)
		} else if ok && refusal.IsLimit() && kind != fetchCall {
			// A fetch is repeated, because an earlier connection of its watch may still have the place.
			return nothing, &Error{Kind: ErrLimit, Reason: refusal.Text}
		}
		sleep(ctx, callPause)
	}
}

// finalError returns the error for a refusal that every primary would repeat, or nil.
func finalError(refusal *wire.Refusal) error {
	switch refusal.Kind {
	case wire.RefusedInvalid:
		return refused(ErrInvalid, refusal)
	case wire.RefusedDenied:
		return refused(ErrDenied, refusal)
	}
	return nil
}

// refused returns an error that matches kind. If a limit is the cause, its own kind is ErrLimit.
func refused(kind error, refusal *wire.Refusal) error {
	if refusal.IsLimit() {
		return &Error{Kind: ErrLimit, Reason: refusal.Text, inner: kind}
	}
	return &Error{Kind: kind, Reason: refusal.Text}
}

var errInterrupted = errors.New("the call was cancelled, or its connection closed")

type result[T any] struct {
	answer  T
	refusal *wire.Refusal
}

func callOnce[T any](ctx context.Context, k *link, kind callKind, build func(bool) wire.Call[T]) (answer T, err error) {
	places := k.places(kind)
	select {
	case places <- struct{}{}:
	case <-ctx.Done():
		return answer, errInterrupted
	case <-k.done:
		return answer, errInterrupted
	}
	s := k.session
	s.enter()
	// The connection may be a spare one by now.
	if s.link != k {
		s.mu.Unlock()
		return answer, errInterrupted
	}
	sent := sendCall(k, kind, build(len(places) == cap(places)))
	s.mu.Unlock()
	return sent.await(ctx)
}

func (k *link) places(kind callKind) chan struct{} {
	if kind == fetchCall {
		return k.fetches
	}
	return k.queries
}

// sendIfPossible sends a query without waiting for a link or a place. Otherwise it returns nil. It needs the mutex.
func sendIfPossible[T any](s *session, c wire.Call[T]) *sentCall[T] {
	if s.link == nil {
		return nil
	}
	select {
	case s.link.queries <- struct{}{}:
		return sendCall(s.link, queryCall, c)
	default:
		return nil
	}
}

// sentCall is a call of the program that has a place on its link.
type sentCall[T any] struct {
	link *link
	kind callKind
	id   uint64
	// Monotonic time.
	sent    time.Duration
	results chan result[T]
}

// sendCall needs the mutex and a place.
func sendCall[T any](k *link, kind callKind, call wire.Call[T]) *sentCall[T] {
	c := &sentCall[T]{link: k, kind: kind, sent: k.session.now.mono, results: make(chan result[T], 1)}
	if kind == queryCall {
		k.calls = append(k.calls, &c.sent)
	}
	c.id = send(k, call, func(answer T, refusal *wire.Refusal) {
		c.leavePlace()
		c.results <- result[T]{answer, refusal}
		if refusal != nil && finalError(refusal) == nil {
			k.onRefusal(refusal)
		}
	})
	return c
}

func (c *sentCall[T]) leavePlace() {
	<-c.link.places(c.kind)
	c.link.calls = without(c.link.calls, &c.sent)
}

// await cancels the call if ctx ends (C7). It may take the mutex.
func (c *sentCall[T]) await(ctx context.Context) (answer T, err error) {
	k := c.link
	s := c.link.session
	select {
	case got := <-c.results:
		if got.refusal != nil {
			return answer, got.refusal
		}
		return got.answer, nil
	case <-ctx.Done():
		s.enter()
		defer s.mu.Unlock()
		if k.conn.Cancel(c.id) {
			c.leavePlace()
			if c.kind == queryCall && len(k.keepAlives) == 0 {
				// The server may be silent. A keep-alive finds that out in place of the call.
				s.pace.lastKeepAlive = 0
			}
		}
	case <-k.done:
	}
	return answer, errInterrupted
}

// sleep returns early if ctx ends.
func sleep(ctx context.Context, delay time.Duration) {
	if delay <= 0 {
		return
	}
	select {
	case <-time.After(delay):
	case <-ctx.Done():
	}
}
