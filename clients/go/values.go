package plumeria

import (
	"context"
	"unicode/utf8"

	"example.org/plumeria/clients/go/internal/wire"
)

const valueMaxBytes = 1024

// Publish shows a text of at most 1024 bytes to all who inspect or watch the lock, for example the
// address of a leader. The value ends with the grant, so the client does not cache this lock (L27).
// The guard of a lock set cannot publish. Publish waits while the guard is suspended, like [Guard.Confirm].
func (g *Guard) Publish(ctx context.Context, value string) error {
	switch {
	case len(g.locks) > 1:
		return invalid("a value belongs to one lock, and this guard has %d", len(g.locks))
	case len(value) > valueMaxBytes:
		return invalid("a value has at most %d bytes, this one has %d", valueMaxBytes, len(value))
	case !utf8.ValidString(value):
		return invalid("the value is not UTF-8")
	}
	if err := g.confirm(ctx, false); err != nil {
		return err
	}
	write, err := g.beginWrite()
	if err != nil {
		return err
	}
	answer, err := ask(ctx, g.hold, wire.Publish(write, value))
	if err != nil {
		return err
	}
	return g.writeError(answer)
}

// beginWrite numbers a value or mark. The grant is released after its last use.
func (g *Guard) beginWrite() (wire.Write, error) {
	s := g.session
	s.enter()
	defer s.mu.Unlock()
	if g.err != nil {
		return wire.Write{}, g.err
	}
	g.locks[0].grant.isSingleUse = true
	s.writes++
	return wire.Write{Session: s.id, Name: g.name, Token: g.token, Number: s.writes}, nil
}

func (g *Guard) writeError(answer wire.Written) error {
	switch {
	case answer.Limit != "":
		return &Error{Name: g.name, Kind: ErrLimit, Reason: answer.Limit}
	case answer.IsNotHeld:
		// Unless the guard has ended meanwhile, the notice of a forced release is on its way.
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
