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

// opener asks members for a new session, possibly several at a time. It sends the same nonce to each, so that a lost
// answer opens no second session. The lease counts from the first transmission of that nonce (L3).
type opener struct {
	client *Client

	mu      sync.Mutex
	request wire.Session
	// When the nonce was first sent. It is nil if the next request needs a new nonce.
	first *instant
	// The requests that were sent with a hello, until a greeting takes them.
	early map[*wire.Conn]sentOpen
	// The results of the greetings that have succeeded.
	results map[*wire.Conn]opened
}

// opened is a new session.
type opened struct {
	session uint64
	nonce   wire.Uint128
	lease   lease
}

func newOpener(c *Client) *opener {
	host, _ := os.Hostname()
	return &opener{client: c, early: map[*wire.Conn]sentOpen{}, results: map[*wire.Conn]opened{}, request: wire.Session{
		Lease: c.config.Lease, LockDelay: c.config.LockDelay,
		Client: cut(c.config.Name), Host: cut(host), PID: uint32(os.Getpid()),
	}}
}

// nextRequest takes a new nonce when half of the lease has passed.
func (o *opener) nextRequest() (request wire.Session, first instant) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if now := o.client.config.clock(); o.first == nil || now.mono-o.first.mono > o.request.Lease/2 {
		var nonce [16]byte
		rand.Read(nonce[:])
		o.request.Nonce = wire.Uint128{Low: binary.LittleEndian.Uint64(nonce[:8]), High: binary.LittleEndian.Uint64(nonce[8:])}
		o.first = &now
	}
	return o.request, *o.first
}

// sentOpen is a request for a session that is under way.
type sentOpen struct {
	nonce wire.Uint128
	first instant
	await func(context.Context) (wire.Opened, error)
}

func (o *opener) send(conn *wire.Conn) sentOpen {
	request, first := o.nextRequest()
	return sentOpen{request.Nonce, first, wire.Start(conn, wire.Open(request))}
}

// sendEarly saves the round trip of the welcome. A client that has a cluster must see the welcome first, so that it
// opens no session in another one (C4).
func (o *opener) sendEarly(conn *wire.Conn) {
	if o.client.route.hasCluster() {
		return
	}
	sent := o.send(conn)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.early[conn] = sent
}

// takeEarlyOrSend returns the request whose answer the next greeting on this connection awaits.
func (o *opener) takeEarlyOrSend(conn *wire.Conn) sentOpen {
	o.mu.Lock()
	sent, isSent := o.early[conn]
	delete(o.early, conn)
	o.mu.Unlock()
	if isSent {
		return sent
	}
	return o.send(conn)
}

// greet succeeds on a connection to the primary.
func (o *opener) greet(conn *wire.Conn) error {
	own, err := o.open(context.Background(), conn)
	if err == nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.results[conn] = own
	}
	return err
}

func (o *opener) openedOn(conn *wire.Conn) opened {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.results[conn]
}

func (o *opener) open(ctx context.Context, conn *wire.Conn) (opened, error) {
	sent := o.takeEarlyOrSend(conn)
	answer, err := sent.await(ctx)
	if refusal, ok := errors.AsType[*wire.Refusal](err); ok && finalError(refusal) != nil {
		return opened{}, final{refused(ErrDenied, refusal)}
	} else if err != nil {
		return opened{}, err
	}
	if answer.Lease < leaseMin || answer.Lease > leaseMax {
		return opened{}, fmt.Errorf("the primary granted an invalid lease of %v; please report this bug",
			readable(answer.Lease))
	}
	own := opened{answer.Session, sent.nonce, lease{length: answer.Lease, start: sent.first}}
	err = o.client.renewIfLate(ctx, conn, own.session, &own.lease)
	return own, err
}

// renewIfLate gives a new session a fresh lease if a renewal is due already. The session holds nothing, so the
// answer has no notices.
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

// cut makes a text acceptable as the name of a client or host.
func cut(text string) string {
	text = strings.ToValidUTF8(text, "\ufffd")
	if len(text) > nameMaxBytes {
		text = strings.ToValidUTF8(text[:nameMaxBytes], "")
	}
	return text
}
