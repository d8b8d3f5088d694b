package plumeria

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// dial opens one connection in the background.
type dial struct {
	endpoint string
	created  time.Time
	// When its turn came, or nil while it waits for that.
	began  atomic.Pointer[time.Time]
	cancel context.CancelFunc
	// Closed when the fields below are set.
	done chan struct{}
	conn *wire.Conn
	err  error
	took time.Duration
}

// welcomes has the time.Time at which each address last welcomed any client of this process.
var welcomes sync.Map

// startDial dials a member, which must belong to the client's own cluster (C4). The timeout limits the TCP connect.
func (p *pool) startDial(endpoint string, timeout time.Duration) *dial {
	c, notBefore := p.client, p.notBefore
	ctx, cancel := context.WithCancel(context.Background())
	d := &dial{endpoint: endpoint, created: time.Now(), cancel: cancel, done: make(chan struct{})}
	go func() {
		defer signal(p.changed)
		defer close(d.done)
		defer cancel()
		sleep(ctx, time.Until(notBefore))
		if d.err = handshakeTurns.awaitStart(ctx, latestDial(c.current.Load())); d.err == nil {
			d.conn, d.err = d.run(ctx, c, timeout)
		}
	}()
	return d
}

func (d *dial) run(ctx context.Context, c *Client, timeout time.Duration) (*wire.Conn, error) {
	began := time.Now()
	d.began.Store(&began)
	// A connect without an answer has no place in a queue to lose, and the system repeats it ever more rarely.
	connect := func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return c.config.Dial(ctx, network, address)
	}
	interval := never
	if c.route.mayBeShared(d.endpoint) {
		interval = overlapInterval(timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, longer(timeout, welcomeTimeout(c.config.Lease)))
	defer cancel()
	conn, err := overlap(ctx, interval, func(ctx context.Context) (*wire.Conn, error) {
		return handshakeTurns.dial(ctx, connect, d.endpoint, c.certificates.current(c.warn))
	})
	if err != nil {
		return nil, err
	}
	if err := c.route.checkCluster(conn.Cluster); err != nil {
		conn.Close(err)
		return nil, err
	}
	welcomes.Store(d.endpoint, time.Now())
	// A late welcome measures the member's queue, not the network.
	d.took = shorter(time.Since(began), timeout)
	return conn, nil
}

// silence returns how long the address has kept this dial waiting. The wait for a turn does not count, and an address
// that welcomes other clients of the process is busy, not silent.
func (d *dial) silence() time.Duration {
	began := d.began.Load()
	if began == nil {
		return 0
	}
	silence := time.Since(*began)
	if welcomed, isKnown := welcomes.Load(d.endpoint); isKnown {
		silence = shorter(silence, time.Since(welcomed.(time.Time)))
	}
	return silence
}

// abandon ends the dial, and closes its connection if it has just succeeded. It does not block.
func (d *dial) abandon() {
	d.cancel()
	go func() {
		if <-d.done; d.err == nil {
			d.conn.Close(errClosed)
		}
	}()
}
