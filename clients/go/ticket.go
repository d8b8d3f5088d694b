package plumeria

import (
	"context"
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Ticket is an [Option] that carries the result of [Guard.Transfer]. If the ticket is valid, the acquire call claims
// the lock ahead of all waiters. Otherwise, it waits as usual, so a queue can retry the job. [Guard.IsClaimed] reports
// which happened.
//
// The call fails with [ErrInvalid] if the ticket is damaged, or belongs to another lock or to a cluster with a
// different name. If the client has no session and the context has no deadline, the call searches for a primary for an
// hour.
type Ticket string

func (t Ticket) apply(o options) options {
	o.ticket = &t
	return o
}

// IsClaimed reports whether the lock was claimed with a ticket. If so, nobody else has held it since the transfer.
func (g *Guard) IsClaimed() bool { return g.isClaimed }

// CancelTicket frees a lock that [Guard.Transfer] has parked, but does not stop a queued job. It returns false if the
// ticket was already used or has expired. It waits for a primary until ctx is done, or for 5 s if ctx has no deadline.
func (c *Client) CancelTicket(ctx context.Context, ticket string) (bool, error) {
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		limited, cancel := context.WithTimeout(ctx, answerWait)
		defer cancel()
		ctx = limited
	}
	guard, err := c.claim(ctx, ticket, options{caching: NeverCache, isCancellation: true})
	if errors.Is(err, ErrTicketSpent) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	// The error does not matter, because losing the lock also frees it.
	_ = guard.Release()
	return true, nil
}

func (c *Client) acquireWithTicket(ctx context.Context, name string, o options) (*Guard, error) {
	ticket, err := wire.ParseTicket(string(*o.ticket), checkName)
	switch {
	case err != nil:
		return nil, invalid("%v", err)
	case ticket.Name != name:
		return nil, invalid("the ticket is for another lock (%q, not %q)", ticket.Name, name)
	case o.mode != Exclusive:
		return nil, invalid("a ticket can only be used with a single exclusive lock")
	}
	guard, err := c.presentTicket(ctx, ticket, o)
	find := func(ctx context.Context, s *session) (blockers, error) {
		return s.blockersOfLocks(ctx, []wantedLock{{name, Exclusive}})
	}
	return guard, c.withHolder(ctx, o, err, find)
}

// beginClaim starts a claim alongside the wait. The caller must settle the lock.
func (w *waiter) beginClaim(secret wire.Secret) {
	w.claim = w.wants[0].lock.addClaim(secret, w.options)
	w.claim.waiter = w
}

// onClaimEnded retries a rejected claim at the renewal interval, because its transfer may still be in flight (C13).
func (w *waiter) onClaimEnded() {
	s := w.session
	c := w.claim
	if w.isOver {
		return
	} else if !errors.Is(c.err, ErrTicketSpent) {
		w.hold = c.hold
		w.finish(c.err)
		return
	}
	time.AfterFunc(min(s.lease.length/5, waitingRenewalInterval), func() {
		s.enter()
		defer s.mu.Unlock()
		if !w.isOver {
			w.beginClaim(c.secret)
			s.settle(c.lock)
		}
	})
}
