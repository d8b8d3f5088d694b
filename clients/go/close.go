package plumeria

import (
	"context"
	"errors"
	"fmt"

	"example.org/plumeria/clients/go/internal/wire"
)

// close flushes the used locks and ends the session at the server. After an error, the locks stay
// taken until the lease ends.
func (s *session) close() error {
	s.enter()
	err := s.flushAll()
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

var errClosed error = &Error{Kind: ErrClosed}

// flushAll ends all waiters and guards, and waits for the hooks.
func (s *session) flushAll() error {
	s.refuseUsers(errClosed)
	s.lose(ErrClosed, ErrClosed.Error(), func(h *hold) bool { return !h.isHook })
	var used []*lock
	for _, l := range s.locks {
		if s.config.OnRevoke != nil && l.grant != nil && l.grant.isUsed {
			l.grant.isSpent = true
			used = append(used, l)
		}
	}
	s.settle(used...)

	// Invalid holds get no new promise, so this takes at most one lease (L28).
	for s.ended == nil && s.hasPromises() {
		s.stepped.Wait()
	}
	limit := s.now.mono + longer(s.lease.length, s.config.FlushTimeout)
	for _, l := range used {
		for l.grant != nil && l.grant.isUsed {
			if s.ended != nil || s.now.mono >= limit {
				reason := "the client closes, and the lock was not flushed"
				if s.flushError != nil {
					reason += fmt.Sprint(": ", s.flushError)
				}
				return &Error{Name: l.name, Kind: ErrLost, Reason: reason, also: s.flushError}
			}
			s.stepped.Wait()
		}
	}
	return nil
}

// hasPromises reports whether a user other than a hook may still rely on a grant.
func (s *session) hasPromises() bool {
	for entry := s.holds.Front(); entry != nil; entry = entry.Next() {
		if h := entry.Value.(*hold); !h.isHook && h.promised > s.now.mono {
			return true
		}
	}
	return false
}
