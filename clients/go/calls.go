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
		k, linked, ended := s.link, s.linked, s.ended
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
	places := k.queries
	if kind == fetchCall {
		places = k.fetches
	}
	select {
	case places <- struct{}{}:
	case <-ctx.Done():
		return answer, errInterrupted
	case <-k.done:
		return answer, errInterrupted
	}
	results, s := make(chan result[T], 1), k.session
	s.enter()
	// The connection may be a spare one by now.
	if s.link != k {
		s.mu.Unlock()
		return answer, errInterrupted
	}
	sent := s.now.mono
	if kind == queryCall {
		k.calls = append(k.calls, &sent)
	}
	id := send(k, build(len(places) == cap(places)), func(answer T, refusal *wire.Refusal) {
		<-places
		k.calls = without(k.calls, &sent)
		results <- result[T]{answer, refusal}
		if refusal != nil && finalError(refusal) == nil {
			k.onRefusal(refusal)
		}
	})
	s.mu.Unlock()
	var got result[T]
	select {
	case got = <-results:
	case <-ctx.Done():
		s.enter()
		defer s.mu.Unlock()
		// C7
		if k.conn.Cancel(id) {
			<-places
			k.calls = without(k.calls, &sent)
			if kind == queryCall && len(k.keepAlives) == 0 {
				// The server may be silent. A keep-alive finds that out in place of the call.
				s.pace.lastKeepAlive = 0
			}
		}
		return answer, errInterrupted
	case <-k.done:
		return answer, errInterrupted
	}
	if got.refusal != nil {
		return answer, got.refusal
	}
	return got.answer, nil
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
