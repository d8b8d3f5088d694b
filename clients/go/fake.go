package plumeria

import (
	"time"

	"example.org/plumeria/clients/go/internal/testhook"
	"example.org/plumeria/clients/go/internal/wire"
)

func init() { testhook.FakeGuard = fakeGuard }

// fakeGuard returns a guard whose session has no connection. Its clock is frozen, so its lease never expires.
func fakeGuard(name string, token uint64) (guard any, lose func(), err error) {
	if err := checkName(name); err != nil {
		return nil, nil, err
	}
	c := &Client{config: Config{clock: func() instant { return instant{} }}}
	s := newSession(c, 0, wire.Uint128{}, lease{length: 15 * time.Second})
	s.timer.Stop()
	if s.isFake, s.passesEveryFence = true, token == testhook.AnyToken; s.passesEveryFence {
		token = 1
	}
	l := s.lock(name)
	h := new(hold)
	l.grant = &grant{token: token}
	h.use(l, Exclusive, NeverCache)
	s.begin(h, options{caching: NeverCache})
	return &Guard{hold: h}, func() {
		s.enter()
		defer s.mu.Unlock()
		if h.err == nil {
			h.lose(nil, "the test simulated a loss")
		}
	}, nil
}
