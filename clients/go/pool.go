package plumeria

import (
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

var errReplaced = errors.New("a new connection has replaced it")

// pool has a client's connections that carry no session, at most one per address. It never closes one because an
// answer is late, since the new handshake would only add to the load of a slow member (L32).
// Only one goroutine may use it.
type pool struct {
	client *Client
	peers  map[string]*peer
	// Signals that a dial or a call has ended.
	changed chan struct{}
	// End of the client's part of the spread. It delays new dials, but not the use of an open connection.
	notBefore time.Time
}

// peer is what a pool has for one address.
type peer struct {
	// The established connection, or nil.
	conn *wire.Conn
	// How long it took to establish it.
	took time.Duration
	// When the member last sent a welcome or an answer on it.
	heard time.Time
	// The connection's unanswered call, or nil. There is never a second one, so calls cannot pile up.
	call *pendingCall
	// The dial in progress, or nil. If there is a connection too, that one is silent, and the dial races it.
	dial *dial
	// Whether the connection is the session's link, which the pool must not close.
	isLink bool
}

type pendingCall struct {
	began time.Time
	done  chan struct{}
}

func newPool(c *Client) *pool {
	return &pool{client: c, peers: map[string]*peer{}, changed: make(chan struct{}, 1)}
}

func (p *pool) peer(endpoint string) *peer {
	if p.peers[endpoint] == nil {
		p.peers[endpoint] = new(peer)
	}
	return p.peers[endpoint]
}

// refresh takes in what has ended. It returns the error of a dial or a connection that has just failed.
func (m *peer) refresh() (failure error) {
	if m.call != nil && isDone(m.call.done) {
		m.call, m.heard = nil, time.Now()
		// The connection has won the race.
		if m.conn.Err() == nil {
			m.cancelDial()
		}
	}
	if d := m.dial; d != nil && isDone(d.done) {
		if m.dial, failure = nil, d.err; failure == nil {
			m.dropConn(errReplaced)
			m.conn, m.took, m.heard = d.conn, d.took, time.Now()
		}
	}
	if m.conn != nil && m.conn.Err() != nil {
		// A connection can end before its first call, which would otherwise report the cause.
		if failure == nil && m.dial == nil {
			failure = m.conn.Err()
		}
		m.dropConn(nil)
	}
	return failure
}

func (m *peer) dropConn(cause error) {
	if m.conn != nil && !m.isLink {
		m.conn.Close(cause)
	}
	m.conn, m.call, m.isLink = nil, nil, false
}

func (m *peer) cancelDial() {
	if m.dial != nil {
		m.dial.abandon()
		m.dial = nil
	}
}

// addSilentLink makes a search treat the session's connection like any other silent one. Undo it with dropLink.
func (p *pool) addSilentLink(conn *wire.Conn) {
	m := p.peer(conn.Endpoint)
	m.dropConn(errClosed)
	m.conn, m.call, m.heard, m.isLink = conn, new(pendingCall), time.Time{}, true
}

func (p *pool) dropLink() {
	for _, m := range p.peers {
		if m.isLink {
			m.dropConn(nil)
		}
	}
}

// take removes the connection to this address, which now carries the session.
func (p *pool) take(endpoint string) (took time.Duration) {
	m := p.peers[endpoint]
	m.cancelDial()
	delete(p.peers, endpoint)
	return m.took
}

// tidy forgets the connections that have ended, and closes those that duplicate the session's link. Several addresses
// can lead to the primary, because members forward connections.
func (p *pool) tidy(k *link) (hadDuplicate bool) {
	for endpoint, m := range p.peers {
		k.warnOfTLS(endpoint, m.refresh())
		if m.conn != nil && m.conn.Member == k.conn.Member {
			m.dropConn(errClosed)
			hadDuplicate = true
		}
		if m.conn == nil && m.dial == nil {
			delete(p.peers, endpoint)
		}
	}
	return hadDuplicate
}

// cancelDials ends the dials of a search that is over.
func (p *pool) cancelDials() {
	for _, m := range p.peers {
		m.refresh()
		m.cancelDial()
	}
}

// clear ends all dials and closes all connections. It does not block.
func (p *pool) clear() {
	for _, m := range p.peers {
		m.cancelDial()
		m.dropConn(errClosed)
	}
}

func isDone(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}

// signal fills a channel with a capacity of one, and does not block.
func signal(channel chan<- struct{}) {
	select {
	case channel <- struct{}{}:
	default:
	}
}
