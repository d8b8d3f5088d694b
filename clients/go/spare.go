package plumeria

import (
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// A new connection is most of the work of a failover, above all with TLS. So in a large cluster, each client keeps a
// spare connection to the successor. It carries no session until the client leaves its primary (L32).

// keepSpare opens or closes the spare connection after a renewal.
func (k *link) keepSpare(others *dials) {
	s := k.session
	s.enter()
	successor, spread := k.successor, s.pace.spread
	spare := others.all[successor]
	hasSpare := endpointProblem(successor) != "" || spare != nil && !(spare.isDone() && spare.isBroken())
	opens := s.pace.opensSpare(s.now.mono, k.lot, hasSpare)
	others.setPace(s.pace)
	s.mu.Unlock()
	others.trim(successor)
	if opens {
		if spare != nil && errors.Is(spare.err, wire.ErrTLS) && !k.hasWarned {
			k.hasWarned = true
			s.client.warn("plumeria: TLS fails on the spare connection, and so would a failover: %s: %v", successor, spare.err)
		}
		others.all[successor] = others.start(successor, s.client.dialTimeout(len(s.client.route.endpoints()), 0)+spread)
	}
}

// trim ends the dials that cannot be the spare connection. If the successor is empty, each open connection can be.
func (d *dials) trim(successor string) {
	for endpoint, other := range d.all {
		other.isLate, other.refusedAt = false, time.Time{}
		if !d.keepsSpare || endpoint != successor && (successor != "" || !other.isOpen()) {
			d.end(endpoint)
		}
	}
}

// spare returns the address of an open spare connection, or an empty string.
func (d *dials) spare() string {
	for endpoint, other := range d.all {
		if d.keepsSpare && other.isOpen() {
			return endpoint
		}
	}
	return ""
}
