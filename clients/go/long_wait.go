package plumeria

import "time"

const (
	// The client logs a call that has waited for this time.
	longWait = 5 * time.Second
	// Shortest time between two such lines.
	longWaitInterval = 10 * time.Second
	// The client forgets an arbitrary logged name to stay within this number.
	longWaitNamesMax = 1000
)

// longWaits limits the warnings, so that a candidate for leadership does not fill the log. The session's mutex guards it.
type longWaits struct {
	// Names that the client has logged, and has not obtained since.
	logged map[string]struct{}
	// Monotonic time before which the client logs no further line.
	quietUntil time.Duration
}

func (c *Client) warnOfLongWait(kind UseKind, names []string) {
	c.lineage.mu.Lock()
	defer c.lineage.mu.Unlock()
	waits := &c.lineage.longWaits
	now := c.config.clock().mono
	if now < waits.quietUntil {
		return
	}
	name, cause := c.causeOfWait(kind, names)
	if _, isLogged := waits.logged[name]; isLogged {
		return
	}
	makeRoom(waits.logged, longWaitNamesMax)
	waits.logged[name] = struct{}{}
	waits.quietUntil = now + longWaitInterval
	c.warn("plumeria: '%s': still waiting after %s; %s", name, readable(longWait), cause)
}

// causeOfWait chooses the first name that another user of this client holds, or else the first one. It needs the mutex.
func (c *Client) causeOfWait(kind UseKind, names []string) (name, cause string) {
	s := c.current.Load()
	if s != nil {
		s.onEntered()
	}
	if s == nil || !s.isServed() {
		return names[0], "no primary is available"
	}
	for _, name := range names {
		if s.isHeld(kind, name) {
			return name, "it is held elsewhere in this client"
		}
	}
	return names[0], "another client holds it or is ahead in the queue"
}

// isHeld reports whether a user of this client has the lock or a permit with this name.
func (s *session) isHeld(kind UseKind, name string) bool {
	if kind == KindPermit {
		return s.firstUser(func(h *hold) bool { return h.permit != nil && h.name == name }) != nil
	}
	l := s.locks[name]
	return l != nil && l.users > 0 || len(s.staleSections[name]) > 0
}

// onObtained allows a further warning for the names of this hold.
func (w *longWaits) onObtained(h *hold) {
	if len(w.logged) > 0 {
		delete(w.logged, h.name)
		for _, l := range h.locks {
			delete(w.logged, l.name)
		}
	}
}
