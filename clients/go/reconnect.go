package plumeria

import (
	"context"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// A client makes before it breaks (L32). If its primary is late, it asks other members for their view. If the primary
// is silent, it searches for another connection, but keeps the old one until the session is attached elsewhere.
// docs/internals/client-protocol.md lists the rules under "Connection rules".

// keeper moves a session from one link to the next. It has a goroutine of its own.
type keeper struct {
	session *session
	others  *pool
	// Whether the log and the listener were told that the session has no primary.
	isDisconnected bool
}

// stayConnected serves the session on one connection after the other, until the session ends.
func (s *session) stayConnected(k *link) {
	e := &keeper{session: s, others: newPool(s.client)}
	defer e.others.clear()
	for failures := 0; ; {
		next, hasWaited := e.serve(k)
		k.conn.Close(errClosed)
		s.detach(k)
		if next == nil && s.context.Err() == nil {
			e.onDisconnected("plumeria: session %d leaves %s: %v", s.id, k.conn.Endpoint, k.conn.Err())
			// The pause also grows if servers accept the session and then fail at once.
			if failures++; k.hasServed {
				failures = 0
			}
			sleep(s.context, s.client.roundPause(failures-1, true))
			next = e.search(s.context, k, hasWaited)
		}
		if next == nil {
			return
		}
		e.onConnected(next)
		k = s.attach(next, true)
	}
}

// serve returns when the link or the session has ended, or with a connection that has taken over the session.
// It reports whether the client has waited for its part of the spread.
func (e *keeper) serve(k *link) (next *wire.Conn, hasWaited bool) {
	for k.conn.Err() == nil {
		e.tidy(k)
		select {
		case <-k.suspected:
			next, hasWaited = e.onLateAnswer(k)
		case <-k.renewed:
			e.tidy(k)
			k.openSpare(e.others)
		case <-e.others.changed:
		case <-k.conn.Done():
			return nil, false
		case <-e.session.context.Done():
			return nil, false
		}
		if next != nil {
			break
		}
	}
	return next, hasWaited
}

// onLateAnswer asks other members while the link is late, or searches while it is silent. Its results are like those
// of serve.
func (e *keeper) onLateAnswer(k *link) (next *wire.Conn, hasWaited bool) {
	s := e.session
	ctx, cancel := context.WithCancel(s.context)
	defer cancel()
	go func() {
		select {
		case <-k.conn.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	s.enter()
	isSilent := k.isSilent
	k.interrupt = cancel
	s.mu.Unlock()
	if !isSilent {
		return nil, k.checkView(ctx, e.others)
	}

	e.onDisconnected("plumeria: session %d gets no answer from %s, and looks for the primary", s.id, k.conn.Endpoint)
	e.others.addSilentLink(k.conn)
	next = e.search(ctx, k, true)
	e.others.dropLink()
	if next == nil && k.conn.Err() == nil && s.context.Err() == nil {
		s.client.route.forgetFailures()
		e.onConnected(k.conn)
		e.others.tidy(k)
		k.reclaimNotices()
	}
	return next, true
}

func (e *keeper) tidy(k *link) {
	if hadDuplicate := e.others.tidy(k); hadDuplicate {
		k.reclaimNotices()
	}
}

// reclaimNotices attaches the session again, because a search may have attached it to a second connection, and notices
// may have gone there (L11, L16).
func (k *link) reclaimNotices() {
	k.session.enter()
	defer k.session.mu.Unlock()
	k.waits.isDue = true
	k.attachAgain()
}

// search returns a connection to which it has attached the session, or nil if ctx or the session ends first.
func (e *keeper) search(ctx context.Context, left *link, hasWaited bool) *wire.Conn {
	s := e.session
	s.enter()
	pace, silence := s.pace, s.silenceTimeout()
	s.mu.Unlock()
	if !hasWaited {
		e.others.notBefore = time.Now().Add(left.partOf(pace.spread))
	}
	attaches := search[bool]{
		errand: newErrand(e.others, s.prove), session: s, left: left.conn, spread: pace.spread,
		isLargeCluster: pace.needsSpare(),
	}
	attaches.silence = silence
	found, err := attaches.run(ctx)
	if err == nil {
		return found.conn
	}
	if err == errSessionGone {
		s.enter()
		defer s.mu.Unlock()
		s.end(errSessionGone)
	}
	return nil
}

// prove attaches the session to a connection.
func (s *session) prove(ctx context.Context, conn *wire.Conn) (alive bool, err error) {
	if alive, err = wire.Do(ctx, conn, wire.Attach(s.id, s.nonce)); err == nil && !alive {
		return false, final{errSessionGone}
	}
	return alive, err
}

func (e *keeper) onDisconnected(format string, arguments ...any) {
	e.session.client.warn(format, arguments...)
	if !e.isDisconnected {
		e.isDisconnected = true
		e.session.onLinkChange(ChangeDisconnected)
	}
}

func (e *keeper) onConnected(conn *wire.Conn) {
	e.others.cancelDials()
	e.others.notBefore, e.isDisconnected = time.Time{}, false
	e.session.client.warn("plumeria: session %d is connected again, at %s", e.session.id, conn.Endpoint)
	e.session.onLinkChange(ChangeConnected)
}
