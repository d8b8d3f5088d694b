package plumeria

import (
	"context"
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// errand runs one kind of call, such as an attach, at one address after another. An attempt continues when the client
// moves on to the next address, and the first answer from any of them counts.
type errand[T any] struct {
	pool *pool
	// Makes the call. It has no timeout, and returns at the latest when the connection ends.
	work  func(context.Context, *wire.Conn) (T, error)
	began time.Time
	// Time without an answer after which a second connection races the first.
	silence time.Duration
	// The attempts without a result, by address.
	attempts map[string]*attempt[T]
}

// attempt is the visit of one address. Its call is nil until a connection is free.
type attempt[T any] struct {
	endpoint string
	call     *pendingCall
	// The connection of the call. It is nil if the dial has failed.
	conn   *wire.Conn
	answer T
	err    error
}

func newErrand[T any](p *pool, work func(context.Context, *wire.Conn) (T, error)) *errand[T] {
	silence := welcomeTimeout(p.client.config.Lease)
	return &errand[T]{pool: p, work: work, began: time.Now(), silence: silence, attempts: map[string]*attempt[T]{}}
}

// visit begins an attempt at this address, unless one is under way. The timeout limits the TCP connect of a new dial.
func (e *errand[T]) visit(endpoint string, timeout time.Duration) *peer {
	m := e.pool.peer(endpoint)
	if e.attempts[endpoint] == nil {
		// The failure of an earlier dial says nothing about the member's present state.
		m.refresh()
		e.attempts[endpoint] = &attempt[T]{endpoint: endpoint}
	}
	needsConn := m.conn == nil && e.attempts[endpoint].call == nil
	if m.dial == nil && (needsConn || e.isDueForRace(endpoint, m)) {
		m.dial = e.pool.startDial(endpoint, timeout)
	}
	return m
}

// isDueForRace reports whether the peer's connection is silent, which may mean that a firewall has dropped it.
func (e *errand[T]) isDueForRace(endpoint string, m *peer) bool {
	c, limit := e.pool.client, e.silence
	// A member that has spoken during this errand is probably just slow. But behind a load balancer, one that hangs
	// after its welcome would block the way to all others.
	if m.heard.After(e.began) && c.route.isMember(endpoint) {
		limit = longer(limit, welcomeTimeout(c.config.Lease))
	}
	if m.call == nil || time.Since(m.call.began) < limit {
		return false
	}
	// If the whole cluster is paused, a further race would find out nothing that the current one does not.
	for _, other := range e.pool.peers {
		if other.conn != nil && other.dial != nil && time.Since(other.dial.created) < e.silence {
			return false
		}
	}
	return true
}

// await returns the next attempt that ends. It returns nil if ctx ends, or when remaining is no longer positive.
func (e *errand[T]) await(ctx context.Context, remaining func() time.Duration) *attempt[T] {
	for ctx.Err() == nil {
		for endpoint, a := range e.attempts {
			if ended := e.advance(a); ended != nil {
				delete(e.attempts, endpoint)
				return ended
			}
		}
		left := remaining()
		if left <= 0 {
			break
		}
		timer := time.NewTimer(left)
		select {
		case <-e.pool.changed:
		case <-timer.C:
		case <-ctx.Done():
		}
		timer.Stop()
	}
	return nil
}

// advance makes the attempt's call as soon as a connection is free. It returns the result if the attempt has ended.
func (e *errand[T]) advance(a *attempt[T]) *attempt[T] {
	m := e.pool.peer(a.endpoint)
	failure := m.refresh()
	if a.call != nil {
		isReplaced := a.conn.Err() == errReplaced
		if !isReplaced && isDone(a.call.done) {
			return a
		}
		// The call goes on if a racing dial fails, unless that dial has found the address to lead somewhere else.
		var unwelcome *wire.Unwelcome
		isElsewhere := errors.As(failure, &unwelcome) && unwelcome.Cluster != a.conn.Cluster
		if !isReplaced && !isElsewhere && !errors.Is(failure, wire.ErrTLS) {
			return nil
		}
		// The old call still writes to the old attempt.
		a = &attempt[T]{endpoint: a.endpoint}
		e.attempts[a.endpoint] = a
	}
	if m.conn != nil && m.call == nil {
		a.conn, a.call = m.conn, &pendingCall{time.Now(), make(chan struct{})}
		m.call = a.call
		go func() {
			a.answer, a.err = e.work(context.Background(), a.conn)
			close(a.call.done)
			signal(e.pool.changed)
		}()
		return nil
	}
	if a.err = failure; a.err == nil && m.conn == nil && m.dial == nil {
		a.err = errInterrupted
	}
	if a.err == nil {
		return nil
	}
	return a
}

// timeLeft returns a function for await that gives the peer this much time for a welcome, and the same again, plus
// extra, for its answer.
func (m *peer) timeLeft(timeout, extra time.Duration) func() time.Duration {
	began := time.Now()
	return func() time.Duration {
		if m.dial != nil {
			return timeout - shorter(time.Since(began), m.dial.silence())
		}
		return timeout + extra - shorter(time.Since(began), time.Since(m.heard))
	}
}
