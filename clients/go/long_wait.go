package plumeria

import "time"

const (
	// The client logs a warning once a call has waited this long.
	longWait = 5 * time.Second
	// Minimum interval between such warnings.
	longWaitInterval = 10 * time.Second
	// Maximum number of logged names to remember. Beyond that, an arbitrary one is forgotten.
	longWaitNamesMax = 1000
)

// longWaits rate-limits the warnings, so that a candidate in a leader election does not flood the log. The session's
// mutex guards it.
type longWaits struct {
	// Names that the client has warned about, and has not acquired since.
	loggedNames map[string]struct{}
	// Monotonic time before which no more warnings are logged.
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
	if _, isLogged := waits.loggedNames[name]; isLogged {
		return
	}
	makeRoom(waits.loggedNames, longWaitNamesMax)
	waits.loggedNames[name] = struct{}{}
	waits.quietUntil = now + longWaitInterval
	c.warn("plumeria: '%s': still waiting after %s; %s", name, readable(longWait), cause)
}

// causeOfWait explains a wait. It picks the first name held elsewhere in this client, or else the first name. The
// caller must hold the mutex.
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

// isHeld reports whether a user of this client holds a lock or permit with this name.
func (s *session) isHeld(kind UseKind, name string) bool {
	if kind == KindPermit {
		return s.firstNonHookHold(func(h *hold) bool { return h.permit != nil && h.name == name }) != nil
	}
	l := s.locks[name]
	return l != nil && l.users > 0 || len(s.staleSections[name]) > 0
}

// onObtained re-enables the warning for this hold's names.
func (w *longWaits) onObtained(h *hold) {
	if len(w.loggedNames) > 0 {
		delete(w.loggedNames, h.name)
		for _, l := range h.locks {
			delete(w.loggedNames, l.name)
		}
	}
}
