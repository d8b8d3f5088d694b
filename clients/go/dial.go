package plumeria

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

var errDialExited = errors.New("Config.Dial exited without returning")

// dial opens one connection in the background.
type dial struct {
	endpoint string
	// The members that may accept the connection. Zero unless the dial is for a spare connection.
	wanted wire.MemberSet
	// When the dial's latest turn began, or nil while it is waiting for one.
	turnBeganAt atomic.Pointer[time.Time]
	cancel      context.CancelFunc
	// The result of a successful dial.
	conn *wire.Conn
}

// lastWelcomeTimes maps each address to the time.Time at which it last welcomed any client in this process.
var lastWelcomeTimes sync.Map

// startDial dials a member, which must belong to the client's own cluster (C4). The timeout limits the TCP connect.
func (p *pool) startDial(endpoint string, wanted wire.MemberSet, timeout time.Duration) *dial {
	ctx, cancel := context.WithCancel(p.context)
	d := &dial{endpoint: endpoint, wanted: wanted, cancel: cancel}
	p.dials = append(p.dials, d)
	go func() {
		err := errDialExited
		// Config.Dial may exit the goroutine (C12).
		defer func() {
			select {
			case p.events <- event{dial: d, err: err}:
			case <-ctx.Done():
				d.discard()
			}
		}()
		d.conn, err = d.run(ctx, p, timeout)
	}()
	return d
}

func (d *dial) run(ctx context.Context, p *pool, timeout time.Duration) (*wire.Conn, error) {
	c := p.client
	queue := &handshakeTurns.connecting
	latest := time.Time{}
	if d.wanted != 0 {
		queue = &handshakeTurns.spare
	} else if s := c.current.Load(); s != nil {
		queue = &handshakeTurns.reconnecting
		latest = dialDeadline(s)
	}
	if err := handshakeTurns.awaitStart(ctx, queue, latest); err != nil {
		return nil, err
	}
	if d.wanted != 0 && !p.descriptors.take() {
		return nil, errShortOfDescriptors
	}
	began := time.Now()
	d.turnBeganAt.Store(&began)
	// An unanswered TCP connect has no queue position to lose, and the OS retries it less and less often.
	connect := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return c.config.Dial(ctx, network, address)
	}
	ctx, cancel := context.WithTimeout(ctx, max(timeout, welcomeTimeout(c.config.Lease)))
	defer cancel()
	conn, err := handshakeTurns.dial(ctx, connect, d, c.certificates.current(c.warn), p.startEarlyCalls)
	if err != nil {
		return nil, err
	}
	if err := c.route.checkCluster(conn.Cluster); err != nil {
		conn.Close(err)
		return nil, err
	}
	lastWelcomeTimes.Store(d.endpoint, time.Now())
	// A late welcome reflects the member's backlog, not network latency.
	c.route.onDialled(min(time.Since(began), timeout))
	return conn, nil
}

// age returns how long the dial has waited for the member. It excludes waiting for a turn, because that delay is local
// and another dial would only add to it.
func (d *dial) age() time.Duration {
	if began := d.turnBeganAt.Load(); began != nil {
		return time.Since(*began)
	}
	return 0
}

// silence is like age, but an address that welcomes other clients of the process is busy, not silent.
func (d *dial) silence() time.Duration {
	if welcomed, isKnown := lastWelcomeTimes.Load(d.endpoint); isKnown {
		return min(d.age(), time.Since(welcomed.(time.Time)))
	}
	return d.age()
}

// discard closes a finished dial's connection, if it has one.
func (d *dial) discard() {
	if d.conn != nil {
		d.conn.Close(errClosed)
	}
}
