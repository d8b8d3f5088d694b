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

// Longest time for which a close waits for running work, unless the lease is shorter (C5).
const workWaitMax = 15 * time.Second

var errClosed error = &Error{Kind: ErrClosed}

// close flushes the used locks and ends the session at the server. After an error, locks stay taken
// until the lease ends.
func (s *session) close() error {
	s.enter()
	s.refuseUsers(errClosed)
	waited := min(s.lease.length, workWaitMax)
	limit := s.now.mono + waited
	if s.flushers == 0 {
		s.adoptUsersOfHooks()
	}
	s.stopUsers(limit)
	err := s.flushAll()
	if err == nil {
		// Hooks can have started work that outlives them.
		s.refusesHooks = true
		s.refuseUsers(errClosed)
		s.adoptUsersOfHooks()
		s.stopUsers(limit)
		err = s.flushAll()
	}
	if h := s.firstUser(isSection); err == nil && h != nil && s.ended == nil {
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

// adoptUsersOfHooks makes ordinary users of the holds that have outlived their hooks.
func (s *session) adoptUsersOfHooks() {
	for h := range valuesOf[*hold](&s.holds) {
		h.isHook = false
	}
}

// isSection selects running work for which the session still has a lock or permit.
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

// firstUser is like users, but returns only one hold, or nil.
func (s *session) firstUser(selects func(*hold) bool) *hold {
	for h := range valuesOf[*hold](&s.holds) {
		if !h.isHook && selects(h) {
			return h
		}
	}
	return nil
}

// waitUntil returns false if the session ends or the monotonic limit passes first.
func (s *session) waitUntil(limit time.Duration, isDone func() bool) bool {
	for !isDone() {
		if s.ended != nil || s.now.mono >= limit {
			return false
		}
		s.stepped.Wait()
	}
	return true
}

// stopUsers makes all guards invalid, and waits for their users. Afterwards only critical sections that have not
// stopped by the monotonic limit keep their locks.
func (s *session) stopUsers(limit time.Duration) {
	valid := s.users(func(h *hold) bool { return h.err == nil })
	for _, h := range valid {
		h.lose(ErrClosed, ErrClosed.Error())
	}
	s.settle()
	// A critical section can use manual guards, so they count until the sections have ended.
	s.waitUntil(limit, func() bool { return s.firstUser(isSection) == nil })
	for _, h := range valid {
		if !h.isSection {
			h.dismiss()
		}
	}
	s.spend(s.needsFlush())
	// Invalid holds get no new guarantee, so the limit is not reached (L28).
	s.waitUntil(s.now.mono+2*s.lease.length, func() bool {
		return s.firstUser(func(h *hold) bool { return !h.isSection && h.guaranteed > s.now.mono }) == nil
	})
}

// needsFlush returns the used grants, except those of running critical sections.
func (s *session) needsFlush() map[*lock]*grant {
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

// spend gives these grants back as soon as they have no user.
func (s *session) spend(grants map[*lock]*grant) {
	for l, g := range grants {
		g.isSpent = true
		s.touch(l)
	}
	s.settle()
}

// flushAll waits for the hooks. They can use further locks, which then need a flush, too.
func (s *session) flushAll() error {
	limit := s.now.mono + max(s.lease.length, s.config.FlushTimeout)
	for used := s.needsFlush(); len(used) > 0; used = s.needsFlush() {
		s.spend(used)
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

// releaseUnused gives back all locks and permits that no critical section uses, while the session stays open.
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
	s.spend(grants)
	s.waitUntil(s.now.mono+s.timeout(answerWait), func() bool {
		return !s.outbox.hasDue() && s.outbox.floor() > s.outbox.last
	})
}

func init() {
	testhook.LoseSession = func(ctx context.Context, client any) error { return client.(*Client).loseSession(ctx) }
	testhook.EndLease = func(client any) {
		s := client.(*Client).current.Load()
		s.enter()
		defer s.mu.Unlock()
		s.lease.lead += s.lease.left(s.now)
	}
}

// loseSession ends the guards as after an expiry, and then ends their session at the server.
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
		err := s.prove(conn)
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
