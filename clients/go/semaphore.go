package plumeria

import (
	"context"
	"math"
	"time"
)

// Semaphore allows several holders at once. Semaphore names are separate from lock names. Waiters are served in order,
// and permits are never cached.
type Semaphore struct {
	client        *Client
	name          string
	limit, weight int
	// Contains only the fields that the methods below set.
	given options
}

// Semaphore returns a semaphore whose holders may take at most limit units in total. If clients specify different
// limits, each request's own limit applies. Invalid arguments are reported when you acquire a permit.
func (c *Client) Semaphore(name string, limit int) Semaphore {
	return Semaphore{client: c, name: name, limit: limit, weight: 1}
}

// WithWeight returns a copy whose permits take weight units instead of one. Prefer it to acquiring several permits one
// by one, which can deadlock.
func (m Semaphore) WithWeight(weight int) Semaphore {
	m.weight = weight
	return m
}

// WithMaxHold returns a copy whose permits have a maximum hold time. See [MaxHold].
func (m Semaphore) WithMaxHold(maxHold time.Duration) Semaphore {
	m.given = MaxHold(maxHold).apply(m.given)
	return m
}

// WithOutageGrace returns a copy whose permits have a grace period for outages. See [OutageGrace].
func (m Semaphore) WithOutageGrace(grace time.Duration) Semaphore {
	m.given.grace = grace
	return m
}

// WithMaxWait returns a copy whose calls wait at most maxWait for a permit. See [MaxWait].
func (m Semaphore) WithMaxWait(maxWait time.Duration) Semaphore {
	m.given.maxWait = maxWait
	m.given.isTry = maxWait == 0
	return m
}

// WithAllow returns a copy that disables the given warnings for its permits. See [Allow].
func (m Semaphore) WithAllow(warnings ...Warning) Semaphore {
	m.given.allowedWarnings = m.given.allowedWarnings.and(warnings)
	return m
}

// Permit represents one acquisition of a semaphore. It is released or lost like a [Guard], and has its own token. A
// lost permit counts towards the limit until it is released or its session ends.
type Permit struct {
	*hold
	slot int
}

// Slot returns the lowest number, starting from 0, that no other permit had when this one was granted. Use it to choose
// a port or a device. Tokens increase within each slot.
func (p *Permit) Slot() int { return p.slot }

// Acquire blocks until a permit is granted or ctx is done.
func (m Semaphore) Acquire(ctx context.Context) (*Permit, error) { return m.acquire(ctx) }

// TryAcquire acquires a permit, or returns [ErrInUse] if the permit does not fit or another request is waiting. It
// returns [ErrUnavailable] if no primary responds within 5 s, or within the grace period if that is longer.
func (m Semaphore) TryAcquire(ctx context.Context) (*Permit, error) {
	m.given.isTry = true
	return m.acquire(ctx)
}

// Do is like [Client.Do], but acquires a permit.
func (m Semaphore) Do(ctx context.Context, work func(context.Context, *Permit) error) error {
	m.given.isSection = true
	permit, err := m.acquire(ctx)
	if err != nil {
		return markNotStarted(err)
	}
	return permit.do(ctx, func(ctx context.Context) error { return work(ctx, permit) })
}

func (m Semaphore) acquire(ctx context.Context) (*Permit, error) {
	permit, err := m.wait(ctx)
	find := func(ctx context.Context, s *session) (blockers, error) { return s.blockersOfPermit(ctx, m.name) }
	return permit, m.client.withHolder(ctx, m.given, err, find)
}

func (m Semaphore) wait(ctx context.Context) (*Permit, error) {
	o := m.given
	if err := NeverCache.apply(o).check(); err != nil {
		return nil, err
	}
	if err := checkName(m.name); err != nil {
		return nil, err
	}
	if m.limit < 1 || int64(m.limit) > math.MaxUint32 {
		return nil, invalid("the limit must be between 1 and %d, not %d", uint32(math.MaxUint32), m.limit)
	}
	if m.weight < 1 || m.weight > m.limit {
		return nil, invalid("the weight must be between 1 and the limit (%d), not %d", m.limit, m.weight)
	}
	ctx, cancel := o.limitWait(ctx)
	defer cancel()
	o.beginTry(m.client)
	if o.isTry {
		o.try = newPermitTry(m)
		defer m.client.lineage.addTry(o.try)()
	}
	timeout := func() time.Duration { return o.searchTimeout(ctx, m.client) }
	return observeWait(ctx, m.client, &o, KindPermit, []string{m.name}, timeout, func(s *session) (*Permit, error) {
		flushed := s.lockOfHook(ctx)
		s.enter()
		defer s.mu.Unlock()
		if o.isFromHook = s.isCalledFromHook(flushed); s.rejects(o) {
			return nil, s.acquireError
		}
		if o.try.hasFailed() {
			return nil, o.try.err
		}
		p := &permit{session: s, Semaphore: m, options: o, wait: newWait(o.isTry)}
		if o.try != nil {
			o.try.finish = p.finish
		}
		p.join()
		if s.await(ctx, m.name, &p.wait, o.tryDeadline, func() bool { return p.wasQueued }, p.finish); p.err != nil {
			return nil, p.err
		}
		own := &Permit{hold: p.hold, slot: int(p.slot)}
		own.trackHandle(own)
		return own, nil
	})
}
