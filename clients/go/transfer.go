package plumeria

import (
	"context"
	"crypto/rand"
	"errors"
	"runtime"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Maximum time for which the cluster parks a lock.
const transferMax = time.Hour

var errTransferred error = &Error{Kind: ErrReleased, Reason: "it was handed over with a transfer ticket"}

// transfer takes the place of a grant's release, so by the time it is sent, the guard is invalid and the hook has run
// (C13).
type transfer struct {
	wire.TicketUse
	token  uint64
	isSent bool
	wait
}

// Transfer gives up the guard and parks its lock for the given duration, from 1 ms to 1 h. Any client can then claim
// the lock, once, with the returned ticket (see [Ticket]). The revoke hook runs first, and a later Release does
// nothing. The guard's context is cancelled, but the context that [Client.Do] passes to work is cancelled only if the
// transfer fails. Transfer takes no context, because passing the guard's would cancel the transfer itself.
//
// The guard must hold a single exclusive lock, and must not belong to a run-once job. Otherwise, Transfer returns
// [ErrInvalid] and the guard remains valid.
//
// If the guard is suspended, Transfer first waits for the cluster. But while [Database.Fenced] is running work with
// this guard, it fails with [ErrUnavailable] instead, and the guard stays suspended.
//
// Transfer then waits up to one lease or 5 s, whichever is longer. If there is no response by then, it returns the
// ticket along with [ErrTransferUnknown]. The request may still arrive later, so claim that ticket on the same client,
// which keeps its requests in order. After any other error, the lock is not parked.
func (g *Guard) Transfer(within time.Duration) (ticket string, err error) {
	defer runtime.KeepAlive(g)
	s := g.session
	l := g.locks[0]
	t := &transfer{Within: within, token: g.token, wait: newWait(false)}
	rand.Read(t.Secret[:])
	ticket = wire.Ticket{Cluster: s.cluster, Secret: t.Secret, Name: g.name}.Text()
	g.enter()
	defer s.mu.Unlock()
	for err = g.checkTransfer(within); errors.Is(err, errSuspended) && g.transactions == 0; err = g.checkTransfer(within) {
		s.mu.Unlock()
		// The next checkTransfer call reports any error.
		_ = g.confirm(context.Background(), false)
		g.enter()
	}
	if err != nil {
		return "", err
	}
	if g.isSection && len(g.cancels) > 0 {
		// In a critical section, cancels[0] cancels the context of the application's function. A successful transfer must not
		// call it, because the function may still need to commit a transaction and enqueue the ticket.
		stopWork := *g.cancels[0]
		g.cancels = g.cancels[1:]
		defer func() {
			if err != nil {
				stopWork()
			}
		}()
	}
	grant := l.grant
	s.transfers[l] = t
	grant.isSpent = true
	g.invalidate(errTransferred)
	g.release()
	s.settle()
	if s.awaitTransfer(t); s.transfers[l] == t {
		// The transfer was never sent, so the grant is released normally.
		delete(s.transfers, l)
	}
	switch {
	case t.err != nil:
		return "", t.err
	case t.isOver:
		return ticket, nil
	case t.isSent:
		return ticket, &Error{Name: g.name, Kind: ErrTransferUnknown, alsoMatches: ErrUnavailable,
			Reason: "no primary responded; claim the returned ticket to get the lock back"}
	case s.endCause != nil:
		return "", &Error{Name: g.name, Kind: ErrLost, Reason: "the session was lost before the transfer",
			alsoMatches: s.endCause}
	case l.grant == grant && l.isFlushing:
		return "", &Error{Name: g.name, Kind: ErrLost, Reason: "it was not transferred, because the revoke hook did " +
			"not succeed in time"}
	}
	return "", s.client.unavailable(g.name, nil)
}

func (h *hold) checkTransfer(within time.Duration) error {
	switch {
	case within < time.Millisecond || within > transferMax:
		return outOfRange("within", within, time.Millisecond, transferMax)
	case len(h.locks) > 1 || h.mode(0) == Shared:
		return invalid("only a single exclusive lock can be transferred, not a shared lock or a set")
	case h.session.isFake:
		return invalid("a fake guard cannot be transferred; use a cluster from plumeriatest.Start")
	case h.isJob:
		return invalid("a run-once job's lock cannot be transferred")
	}
	return h.checkUsable(false)
}

// awaitTransfer unlocks the session while it waits.
func (s *session) awaitTransfer(t *transfer) {
	timeout := time.After(max(s.lease.length, s.timeout(answerWait)))
	s.waitingCount++
	s.mu.Unlock()
	select {
	case <-t.done:
	case <-timeout:
	case <-s.context.Done():
	}
	s.enter()
	s.waitingCount--
}

// transfer builds the transfer request. If it is rejected, the grant must still be released.
func (l *lock) transfer(t *transfer) *request {
	delete(l.session.transfers, l)
	t.isSent = true
	return l.ask(wire.Command{Kind: wire.Release, Token: t.token, Ticket: &t.TicketUse}, func(_ uint64, outcome wire.Outcome) {
		err := rejectionError(l.name, outcome)
		if err == nil {
			if l.onReleased(t.token); outcome.Kind != wire.Released {
				err = &Error{Name: l.name, Kind: ErrLost, Reason: "an operator released it by force"}
			}
		}
		t.end(err)
	})
}
