package plumeria

import (
	"context"
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Delay before a call is retried.
const callRetryDelay = 50 * time.Millisecond

// callKind says whether a call may wait at the primary, and for what.
type callKind uint8

const (
	// The response is due immediately, so a delay marks the link as late.
	queryCall callKind = iota
	// The call waits for changes.
	fetchCall
	// The call waits for a lock's holders to respond.
	questionCall
)

// call retries a request until the primary responds, ctx is done or the session ends. The request must be safe to
// retry.
func call[T any](ctx context.Context, s *session, c wire.Call[T]) (T, error) {
	return callWith(ctx, s, queryCall, func(bool) wire.Call[T] { return c })
}

// query is like call, but times out if no primary responds.
func query[T any](ctx context.Context, s *session, c wire.Call[T]) (T, error) {
	limited, cancel := context.WithTimeout(ctx, s.answerTimeout())
	defer cancel()
	answer, err := call(limited, s, c)
	if errors.Is(err, ErrUnavailable) {
		err = s.client.unavailable("", ctx.Err())
	}
	return answer, err
}

// answerTimeout locks the mutex.
func (s *session) answerTimeout() time.Duration {
	s.enter()
	defer s.mu.Unlock()
	return s.timeout(answerWait)
}

// callWith is like call, but also supports calls that wait at the server. It tells build whether all of the
// connection's slots for this kind of call are taken, so that a fetch can make way for others.
func callWith[T any](ctx context.Context, s *session, kind callKind, build func(isFull bool) wire.Call[T]) (T, error) {
	var nothing T
	for {
		s.enter()
		k := s.link
		linked := s.linked
		ended := s.endCause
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
			// Fetches are retried instead, because the watch's previous connection may still count towards the limit.
			return nothing, &Error{Kind: ErrLimit, Reason: refusal.Text}
		}
		sleep(ctx, callRetryDelay)
	}
}

// finalError returns an error if every primary would give the same refusal, and nil otherwise.
func finalError(refusal *wire.Refusal) error {
	switch refusal.Kind {
	case wire.RefusedInvalid:
		return refused(ErrInvalid, refusal)
	case wire.RefusedDenied:
		return refused(ErrDenied, refusal)
	}
	return nil
}

// refused returns an error that matches kind. If a limit caused the refusal, the error's Kind is ErrLimit.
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
	places := k.callSlots(kind)
	select {
	case places <- struct{}{}:
	case <-ctx.Done():
		return answer, errInterrupted
	case <-k.done:
		return answer, errInterrupted
	}
	s := k.session
	s.enter()
	// The connection may have become a spare in the meantime.
	if s.link != k {
		s.mu.Unlock()
		return answer, errInterrupted
	}
	sent := sendCall(k, kind, build(len(places) == cap(places)))
	s.mu.Unlock()
	return sent.await(ctx)
}

func (k *link) callSlots(kind callKind) chan struct{} {
	if kind == fetchCall {
		return k.fetches
	}
	return k.queries
}

// sendIfPossible sends a query if there is a link with a free slot, and otherwise returns nil. The caller must hold the
// mutex.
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

// sentCall is an application call that occupies a slot on its link.
type sentCall[T any] struct {
	link *link
	kind callKind
	id   uint64
	// Monotonic time.
	sentAt  time.Duration
	results chan result[T]
}

// sendCall sends a call. The caller must hold the mutex and a slot on the link.
func sendCall[T any](k *link, kind callKind, call wire.Call[T]) *sentCall[T] {
	c := &sentCall[T]{link: k, kind: kind, sentAt: k.session.now.mono, results: make(chan result[T], 1)}
	if kind == queryCall {
		k.callSendTimes = append(k.callSendTimes, &c.sentAt)
	}
	c.id = send(k, call, func(answer T, refusal *wire.Refusal) {
		c.releaseSlot()
		c.results <- result[T]{answer, refusal}
		if refusal != nil && finalError(refusal) == nil {
			k.onRefusal(refusal)
		}
	})
	return c
}

func (c *sentCall[T]) releaseSlot() {
	<-c.link.callSlots(c.kind)
	c.link.callSendTimes = without(c.link.callSendTimes, &c.sentAt)
}

// await waits for the response, and cancels the call if ctx is done first (C7). It may lock the mutex.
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
			c.releaseSlot()
			if c.kind == queryCall && len(k.keepAliveSendTimes) == 0 {
				// The server may be unresponsive. The cancelled call can no longer reveal that, so send a keep-alive.
				s.pace.lastKeepAliveAt = 0
			}
		}
	case <-k.done:
	}
	return answer, errInterrupted
}

// sleep returns early if ctx is done.
func sleep(ctx context.Context, delay time.Duration) {
	if delay <= 0 {
		return
	}
	select {
	case <-time.After(delay):
	case <-ctx.Done():
	}
}
