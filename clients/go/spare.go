package plumeria

import (
	"errors"

	"example.org/plumeria/clients/go/internal/wire"
)

// A new connection is most of the work of a failover, above all with TLS. So in a large cluster, each client opens a
// spare connection to the successor in advance. It carries no session until the client leaves its primary (L32).

// openSpare dials the successor after a renewal, if it is time for that.
func (k *link) openSpare(others *pool) {
	s := k.session
	s.enter()
	successor, spread := k.successor, s.pace.spread
	hasSpare := endpointProblem(successor) != "" || others.peers[successor] != nil
	opens := s.pace.opensSpare(s.now.mono, k.lot, hasSpare)
	s.mu.Unlock()
	if opens {
		timeout := s.client.dialTimeout(len(s.client.route.endpoints()), 0) + spread
		others.peer(successor).dial = others.startDial(successor, timeout)
	}
}

// warnOfTLS reports once if a dial in the background has failed in TLS, because no call would show that.
func (k *link) warnOfTLS(endpoint string, err error) {
	if errors.Is(err, wire.ErrTLS) && !k.hasWarned {
		k.hasWarned = true
		k.session.client.warn("plumeria: TLS fails on the spare connection, and so would a failover: %s: %v", endpoint, err)
	}
}

// firstOpen returns the first of these addresses that has a connection without a session, or an empty string.
func (p *pool) firstOpen(endpoints []string) string {
	for _, endpoint := range endpoints {
		if m := p.peers[endpoint]; m != nil && m.conn != nil && m.conn.Err() == nil && !m.isLink {
			return endpoint
		}
	}
	return ""
}
