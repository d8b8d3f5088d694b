package plumeria

import (
	"context"
	"unicode/utf8"

	"example.org/plumeria/clients/go/internal/wire"
)

const valueMaxBytes = 1024

// Publish makes a string of up to 1024 bytes, such as a leader's address, visible to everyone who inspects or watches
// the lock. The value lasts as long as the grant, so the client does not cache this lock (L27). A lock set's guard
// cannot publish.
//
// If the guard is suspended, Publish waits like [Guard.Confirm]. Inside [Database.Fenced], a suspension also interrupts
// the wait for the response, in which case the value may still be published.
func (g *Guard) Publish(ctx context.Context, value string) error {
	switch {
	case len(g.locks) > 1:
		return invalid("a lock set cannot publish a value; acquire the lock on its own")
	case len(value) > valueMaxBytes:
		return tooLong("the value", value, valueMaxBytes)
	case !utf8.ValidString(value):
		return invalid("the value must be valid UTF-8")
	}
	if err := g.awaitValid(ctx, false, true); err != nil {
		return err
	}
	write, err := g.beginWrite()
	if err != nil || g.session.isFake {
		return err
	}
	answer, err := g.askForApplication(ctx, wire.Publish(write, value))
	if err != nil {
		return err
	}
	return g.writeError(answer)
}

// askForApplication is like ask, but gives up if the guard cannot be confirmed, so that it does not keep a fenced
// transaction open.
func (g *Guard) askForApplication(ctx context.Context, c wire.Call[wire.Written]) (wire.Written, error) {
	if g.grace == 0 {
		return ask(ctx, g.hold, c)
	}
	asking, stop := context.WithCancel(ctx)
	defer stop()
	refusal := make(chan error, 1)
	go func() {
		defer stop()
		var err error
		for err == nil && asking.Err() == nil {
			sleep(asking, callRetryDelay)
			err = g.awaitValid(asking, false, true)
		}
		refusal <- err
	}()
	answer, err := ask(asking, g.hold, c)
	if err != nil && asking.Err() != nil && ctx.Err() == nil {
		err = <-refusal
	}
	return answer, err
}

// beginWrite assigns a number to a new value or mark. The grant will be released after its last acquisition ends.
func (g *Guard) beginWrite() (wire.Write, error) {
	s := g.session
	s.enter()
	defer s.mu.Unlock()
	if g.err != nil {
		return wire.Write{}, g.err
	}
	g.locks[0].grant.isSingleAcquisition = true
	s.writeCount++
	return wire.Write{Session: s.id, Name: g.name, Token: g.token, Number: s.writeCount}, nil
}

func (g *Guard) writeError(answer wire.Written) error {
	switch {
	case answer.Limit != "":
		return &Error{Name: g.name, Kind: ErrLimit, Reason: answer.Limit}
	case answer.IsNotHeld:
		// Unless the guard has ended in the meantime, a forced release notice is on its way.
		s := g.session
		s.enter()
		defer s.mu.Unlock()
		if g.err == nil {
			g.locks[0].onForced(g.token)
			s.settle(g.locks[0])
		}
		return g.err
	}
	return nil
}
