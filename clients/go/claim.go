package plumeria

import (
	"context"
	"slices"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Claim acquires a lock that [Guard.Transfer] has parked, ahead of all waiters and with a new token. Use it for jobs
// that must start at most once, and the [Ticket] option for all others.
//
// Claim does not wait for another holder. It accepts the [MaxHold], [OutageGrace] and [Caching] options. If the client
// has no session and ctx has no deadline, it searches for a primary for an hour, or for the grace period if that is
// longer.
//
// It returns [ErrTicketSpent] if the ticket was already used or has expired, and [ErrInvalid] if the ticket is damaged
// or belongs to another cluster. If ctx is done while the request is in flight, the ticket may be spent, in which case
// the client releases the lock.
func (c *Client) Claim(ctx context.Context, ticket string, given ...Option) (*Guard, error) {
	return c.claim(ctx, ticket, options{}.withDefaults(c, given))
}

// DoClaim is like [Client.Do], but acquires the lock as [Client.Claim] does.
func (c *Client) DoClaim(ctx context.Context, ticket string, work func(context.Context, *Guard) error, given ...Option) error {
	guard, err := c.claim(ctx, ticket, options{isSection: true}.withDefaults(c, given))
	if err != nil {
		return markNotStarted(err)
	}
	return guard.do(ctx, func(ctx context.Context) error { return work(ctx, guard) })
}

// claim is a local user with a ticket. It does not queue with the lock's waiters, and starts only once the cluster has
// granted the lock for its secret (C13).
type claim struct {
	lock    *lock
	secret  wire.Secret
	options options
	// The grant for this claim, or nil.
	grant *grant
	// The waiter that receives the result, or nil.
	waiter *waiter
	wait
}

func (c *Client) claim(ctx context.Context, text string, o options) (*Guard, error) {
	ticket, err := wire.ParseTicket(text, checkName)
	if err != nil {
		return nil, invalid("%v", err)
	} else if o.mode != Exclusive {
		return nil, invalid("a claim cannot be Shared, because transferred locks are exclusive")
	} else if o.ticket != nil {
		return nil, invalid("a claim does not accept the Ticket option; remove it, and pass the ticket as an argument")
	}
	return c.presentTicket(ctx, ticket, o)
}

// presentTicket is the shared implementation of all calls that present a ticket.
func (c *Client) presentTicket(ctx context.Context, ticket wire.Ticket, o options) (*Guard, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	ctx, cancel := o.limitWait(ctx)
	defer cancel()
	g := gate{mayPass: !o.isSection}
	o.beginTry(c)
	wanted := []wantedLock{{ticket.Name, Exclusive}}
	// A plain claim is not a try: it reports that the ticket is spent, rather than that the lock is in use.
	if o.isTry && o.ticket != nil {
		o.try = newLockTry(wanted, o)
		defer c.lineage.addTry(o.try)()
	}
	searchTimeout := func() time.Duration {
		if o.isTry {
			return o.searchTimeout(ctx, c)
		}
		return untilDeadline(ctx, max(o.grace, transferMax))
	}
	return observeWait(ctx, c, &o, KindLock, []string{ticket.Name}, searchTimeout, func(s *session) (*Guard, error) {
		secret := &ticket.Secret
		if ticket.Cluster != s.cluster {
			if o.ticket == nil || !ticket.Cluster.HasNameOf(s.cluster) {
				return nil, invalid("the ticket belongs to another cluster (%v), not this client's (%v)",
					ticket.Cluster, s.cluster)
			}
			secret = nil // An acquire treats a ticket from before a restore as spent.
		}
		return s.acquire(ctx, wanted, o, &g, secret)
	})
}

func (s *session) claim(ctx context.Context, name string, secret wire.Secret, o options) (*hold, error) {
	c := s.lock(name).addClaim(secret, o)
	s.settle(c.lock)
	s.await(ctx, name, &c.wait, 0, func() bool { return false }, c.finish)
	return c.hold, c.err
}

func (l *lock) addClaim(secret wire.Secret, o options) *claim {
	c := &claim{lock: l, secret: secret, options: o, wait: newWait(false)}
	l.session.claims[l] = append(l.session.claims[l], c)
	l.hasClaims = true
	return c
}

// finish completes the claim, unless it already has a result. The caller must settle the session.
func (c *claim) finish(err error) {
	if l, s := c.lock, c.lock.session; c.end(err) {
		if s.claims[l] = without(s.claims[l], c); len(s.claims[l]) == 0 {
			delete(s.claims, l)
			l.hasClaims = false
		}
		s.markDirty(l)
		if c.waiter != nil {
			c.waiter.onClaimEnded()
		}
	}
}

func (c *claim) reject() {
	c.finish(&Error{Name: c.lock.name, Kind: ErrTicketSpent,
		Reason: "the ticket was already used, has expired, or was cancelled by an operator"})
}

// claims returns a copy of the lock's claims, in order of arrival.
func (l *lock) claims() []*claim { return slices.Clone(l.session.claims[l]) }

// serveClaims starts the claim that obtained the current grant. A lock that the session holds cannot be parked, so all
// other tickets are spent.
func (l *lock) serveClaims() {
	for _, c := range l.claims() {
		if c.grant != l.grant {
			c.reject()
		} else if !l.isFlushing {
			c.hold = &hold{isClaimed: true}
			c.hold.use(l, Exclusive, c.options.caching)
			l.session.beginAcquisition(c.hold, c.options)
			c.finish(nil)
		}
	}
}

// claim builds the request for the first claim. The session keeps its place in the server's queue unless the claim is
// granted.
func (l *lock) claim() *request {
	c := l.session.claims[l][0]
	command := wire.Command{Kind: wire.Acquire, Mode: wire.Exclusive, Ticket: &wire.TicketUse{Secret: c.secret}}
	r := l.ask(command, func(number uint64, outcome wire.Outcome) {
		switch outcome.Kind {
		case wire.Granted:
			l.onGranted(place{number: number, mode: Exclusive}, outcome.Token, outcome.OthersWaiting)
			if heir := c.nextWaitingClaim(); heir != nil {
				heir.grant = l.grant
			}
		case wire.AlreadyHeld:
			// Releasing the grant confirms its forced release, after which the claim is resent.
			l.tokenToRelease = outcome.Token
		case wire.Denied, wire.LimitReached:
			c.finish(rejectionError(l.name, outcome))
		default:
			c.reject()
		}
	})
	r.buildResend = func() *request {
		if c.nextWaitingClaim() != nil {
			return r
		}
		// Resending would spend the ticket although nobody is waiting. A cancel only ends the grant if one was made.
		r.isAnswered = true
		return l.ask(wire.Command{Kind: wire.Cancel, Acquire: r.Number}, func(uint64, wire.Outcome) {})
	}
	return r
}

// nextWaitingClaim returns this claim if it is still waiting, or else the next claim with the same ticket, or nil.
func (c *claim) nextWaitingClaim() *claim {
	for _, other := range c.lock.session.claims[c.lock] {
		if other.secret == c.secret {
			return other
		}
	}
	return nil
}
