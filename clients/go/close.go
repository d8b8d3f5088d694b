package plumeria

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.org/plumeria/clients/go/internal/testhook"
	"example.org/plumeria/clients/go/internal/wire"
)

// Maximum time that Close waits for running work, unless the lease is shorter (C5).
const workWaitMax = 15 * time.Second

var errClosed error = &Error{Kind: ErrClosed}

// close flushes the used locks and ends the session on the server. If it fails, the locks remain held until the lease
// expires.
func (s *session) close() error {
	s.enter()
	s.rejectUsers(errClosed)
	waited := min(s.lease.length, workWaitMax)
	limit := s.now.mono + waited
	if s.flushers == 0 {
		s.adoptUsersOfHooks()
	}
	s.stopUsers(limit)
	err := s.flushAll()
	if err == nil {
		// Hooks may have started work that outlives them.
		s.rejectsHooks = true
		s.rejectUsers(errClosed)
		s.adoptUsersOfHooks()
		s.stopUsers(limit)
		err = s.flushAll()
	}
	if h := s.firstNonHookHold(isSection); err == nil && h != nil && s.endCause == nil {
		s.releaseUnused()
		err = &Error{Name: h.name, Kind: ErrInUse,
			Reason: fmt.Sprintf("a critical section was still running %v after Close was called; its lock will be "+
				"freed when the lease expires", readable(waited))}
	}
	s.mu.Unlock()
	if err == nil {
		if _, err = query(context.Background(), s, wire.Close(s.id)); errors.Is(err, errSessionGone) {
			err = nil
		}
	}
	s.enter()
	defer s.mu.Unlock()
	s.end(errClosed)
	return err
}

// adoptUsersOfHooks turns holds that have outlived their hooks into ordinary users.
func (s *session) adoptUsersOfHooks() {
	for h := range valuesOf[*hold](&s.holds) {
		h.isHook = false
	}
}

// isSection reports whether h is a running critical section whose lock or permit the session still holds.
func isSection(h *hold) bool {
	if slices.ContainsFunc(h.locks, h.hasGrantOf) {
		return h.isSection
	}
	return h.isSection && !h.isRetired
}

// users returns the selected holds that do not belong to a hook.
func (s *session) users(selects func(*hold) bool) (holds []*hold) {
	for h := range valuesOf[*hold](&s.holds) {
		if !h.isHook && selects(h) {
			holds = append(holds, h)
		}
	}
	return holds
}

// firstNonHookHold is like users, but returns only one hold, or nil.
func (s *session) firstNonHookHold(selects func(*hold) bool) *hold {
	for h := range valuesOf[*hold](&s.holds) {
		if !h.isHook && selects(h) {
			return h
		}
	}
	return nil
}

// waitUntil returns false if the session ends or the monotonic deadline limit passes before isDone returns true.
func (s *session) waitUntil(limit time.Duration, isDone func() bool) bool {
	for !isDone() {
		if s.endCause != nil || s.now.mono >= limit {
			return false
		}
		s.stepped.Wait()
	}
	return true
}

// stopUsers invalidates all guards and waits for their users. Afterwards, locks are kept only by critical sections that
// were still running at the monotonic deadline limit.
func (s *session) stopUsers(limit time.Duration) {
	valid := s.users(func(h *hold) bool { return h.err == nil })
	for _, h := range valid {
		h.lose(ErrClosed, ErrClosed.Error())
	}
	s.settle()
	// A critical section may use manual guards, so they count as users until all sections have ended.
	s.waitUntil(limit, func() bool { return s.firstNonHookHold(isSection) == nil })
	for _, h := range valid {
		if !h.isSection {
			h.retireAfterGuarantee()
		}
	}
	s.releaseWhenUnused(s.grantsToFlush())
	// Invalid holds cannot extend their guarantees, so this deadline is never reached (L28).
	s.waitUntil(s.now.mono+2*s.lease.length, func() bool {
		return s.firstNonHookHold(func(h *hold) bool { return !h.isSection && h.guaranteedUntil > s.now.mono }) == nil
	})
}

// grantsToFlush returns the used grants, except those of running critical sections.
func (s *session) grantsToFlush() map[*lock]*grant {
	used := map[*lock]*grant{}
	for _, l := range s.locks {
		if s.config.OnRevoke != nil && l.grant != nil && l.grant.isUsed() {
			used[l] = l.grant
		}
	}
	for _, h := range s.users(isSection) {
		for _, l := range h.locks {
			if h.hasGrantOf(l) {
				delete(used, l)
			}
		}
	}
	return used
}

// releaseWhenUnused marks these grants to be released as soon as they have no users.
func (s *session) releaseWhenUnused(grants map[*lock]*grant) {
	for l, g := range grants {
		g.isSpent = true
		s.markDirty(l)
	}
	s.settle()
}

// flushAll waits for the revoke hooks. Hooks may use other locks, which then need to be flushed too.
func (s *session) flushAll() error {
	limit := s.now.mono + max(s.lease.length, s.config.FlushTimeout)
	for used := s.grantsToFlush(); len(used) > 0; used = s.grantsToFlush() {
		s.releaseWhenUnused(used)
		for l, g := range used {
			if s.waitUntil(limit, func() bool { return l.grant != g }) {
				continue
			}
			reason := "the revoke hook did not succeed before the client closed, so the lock stays held until the " +
				"lease expires"
			if s.flushError != nil {
				reason += fmt.Sprint(": ", s.flushError)
			}
			return &Error{Name: l.name, Kind: ErrLost, Reason: reason, inner: s.flushError}
		}
	}
	return nil
}

// releaseUnused releases all locks and permits that no critical section is using, but leaves the session open.
func (s *session) releaseUnused() {
	for _, h := range s.users(func(h *hold) bool { return !h.isSection }) {
		h.release()
	}
	grants := map[*lock]*grant{}
	for _, l := range s.locks {
		if l.grant != nil {
			grants[l] = l.grant
		}
	}
	s.releaseWhenUnused(grants)
	s.waitUntil(s.now.mono+s.timeout(answerWait), func() bool {
		return !s.outbox.hasDue() && s.outbox.floor() > s.outbox.lastNumber
	})
}

func init() {
	testhook.LoseSession = func(ctx context.Context, client any) error { return client.(*Client).loseSession(ctx) }
	testhook.EndLease = func(client any) {
		s := client.(*Client).current.Load()
		s.enter()
		defer s.mu.Unlock()
		s.lease.wallClockLead += s.lease.remaining(s.now)
	}
}

// loseSession invalidates the guards as if their session had expired, and then closes it on the server.
func (c *Client) loseSession(ctx context.Context) error {
	s := c.current.Load()
	if s == nil {
		return nil
	}
	s.enter()
	s.end(errSessionGone)
	s.mu.Unlock()
	others := newPool(c)
	defer others.close()
	closeAtPrimary := func(conn *wire.Conn) error {
		err := s.sendAttach(conn)
		if err == nil {
			_, err = wire.Do(ctx, conn, wire.Close(s.id))
		}
		return err
	}
	if conn, err := newSearch(others, closeAtPrimary, nil, nil).run(ctx); err == nil {
		conn.Close(errClosed)
	} else if err != errSessionGone {
		return err
	}
	return nil
}
