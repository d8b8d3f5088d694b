package plumeria

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"example.org/plumeria/clients/go/internal/wire"
)

// opener requests a new session, possibly from several members at once. It sends the same nonce to each, so that a lost
// response does not open a second session. The lease is measured from when that nonce was first sent (L3).
type opener struct {
	client *Client

	mu      sync.Mutex
	request wire.Session
	// When the nonce was first sent, or nil before the first request.
	firstSentAt *instant
	// Requests that were sent along with a hello, and that no greeting has picked up yet.
	earlyRequests map[*wire.Conn]sentOpen
	// Results of the successful greetings.
	results map[*wire.Conn]openedSession
}

// openedSession is a new session.
type openedSession struct {
	session uint64
	nonce   wire.Uint128
	lease   lease
}

func newOpener(c *Client) *opener {
	host, _ := os.Hostname()
	return &opener{client: c, earlyRequests: map[*wire.Conn]sentOpen{}, results: map[*wire.Conn]openedSession{},
		request: wire.Session{
			Lease: c.config.Lease, LockDelay: c.config.LockDelay,
			Client: sanitizeName(c.config.Name), Host: sanitizeName(host), PID: uint32(os.Getpid()),
		}}
}

// nextRequest switches to a new nonce once half the lease has passed.
func (o *opener) nextRequest() (request wire.Session, first instant) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if now := o.client.config.clock(); o.firstSentAt == nil || now.mono-o.firstSentAt.mono > o.request.Lease/2 {
		var nonce [16]byte
		rand.Read(nonce[:])
		o.request.Nonce = wire.Uint128{Low: binary.LittleEndian.Uint64(nonce[:8]), High: binary.LittleEndian.Uint64(nonce[8:])}
		o.firstSentAt = &now
	}
	return o.request, *o.firstSentAt
}

// sentOpen is an in-flight request to open a session.
type sentOpen struct {
	nonce       wire.Uint128
	firstSentAt instant
	await       func(context.Context) (wire.Opened, error)
}

func (o *opener) send(conn *wire.Conn) sentOpen {
	request, first := o.nextRequest()
	return sentOpen{request.Nonce, first, wire.Start(conn, wire.Open(request))}
}

// sendEarly saves a round trip by not waiting for the welcome. A client that already belongs to a cluster must see the
// welcome first, so that it never opens a session in another one (C4).
func (o *opener) sendEarly(conn *wire.Conn) {
	if o.client.route.hasCluster() {
		return
	}
	sent := o.send(conn)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.earlyRequests[conn] = sent
}

// takeEarlyOrSend returns the request that was sent with this connection's hello, or else sends a new one.
func (o *opener) takeEarlyOrSend(conn *wire.Conn) sentOpen {
	o.mu.Lock()
	sent, isSent := o.earlyRequests[conn]
	delete(o.earlyRequests, conn)
	o.mu.Unlock()
	if isSent {
		return sent
	}
	return o.send(conn)
}

// greet opens the session, which succeeds only if conn is connected to the primary.
func (o *opener) greet(conn *wire.Conn) error {
	own, err := o.open(context.Background(), conn)
	if err == nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.results[conn] = own
	}
	return err
}

func (o *opener) openedOn(conn *wire.Conn) openedSession {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.results[conn]
}

func (o *opener) open(ctx context.Context, conn *wire.Conn) (openedSession, error) {
	sent := o.takeEarlyOrSend(conn)
	answer, err := sent.await(ctx)
	if refusal, ok := errors.AsType[*wire.Refusal](err); ok && finalError(refusal) != nil {
		return openedSession{}, final{refused(ErrDenied, refusal)}
	} else if err != nil {
		return openedSession{}, err
	}
	if answer.Lease < leaseMin || answer.Lease > leaseMax {
		return openedSession{}, fmt.Errorf("the primary granted an invalid lease of %v; please report this bug",
			readable(answer.Lease))
	}
	own := openedSession{answer.Session, sent.nonce, lease{length: answer.Lease, start: sent.firstSentAt}}
	err = o.client.renewIfLate(ctx, conn, own.session, &own.lease)
	return own, err
}

// renewIfLate renews a new session's lease if a renewal is already due. The session holds nothing, so the response
// contains no notices.
func (c *Client) renewIfLate(ctx context.Context, conn *wire.Conn, session uint64, own *lease) error {
	sent := c.config.clock()
	if own.elapsed(sent) <= own.length/5 {
		return nil
	}
	renewed, err := wire.Do(ctx, conn, wire.Renew(session, 0, 1))
	if err != nil {
		return err
	} else if renewed.Refusal != nil {
		return renewed.Refusal
	}
	*own = lease{length: own.length, start: sent}
	return nil
}

// sanitizeName turns text into a valid client or host name.
func sanitizeName(text string) string {
	text = strings.ToValidUTF8(text, "\ufffd")
	if len(text) > nameMaxBytes {
		text = strings.ToValidUTF8(text[:nameMaxBytes], "")
	}
	return text
}
