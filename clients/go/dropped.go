package plumeria

import (
	"fmt"
	"runtime"
)

// handle is the Guard or Permit through which the application can release a hold.
type handle interface{ warnIfDropped() }

func (g *Guard) warnIfDropped()  { runtime.AddCleanup(g, (*hold).warnIfHeld, g.hold) }
func (p *Permit) warnIfDropped() { runtime.AddCleanup(p, (*hold).warnIfHeld, p.hold) }

// trackHandle records the handle of a hold that the application must release itself. Registering a cleanup would slow
// down every acquisition of a cached lock, so only handles that are still held at the next timer step get one.
func (h *hold) trackHandle(own handle) {
	if !h.isSection && h.entry != nil {
		h.handle = own
		h.session.holds.MoveToFront(h.entry)
	}
}

// watchHandles registers cleanups for the new handles, and lets the garbage collector have them. Their holds are at the
// front of the session's list.
func (s *session) watchHandles() {
	for h := range valuesOf[*hold](&s.holds) {
		if h.handle == nil {
			return
		}
		h.handle.warnIfDropped()
		h.handle = nil
	}
}

// warnIfHeld does not release the hold, because the application may still rely on it.
func (h *hold) warnIfHeld() {
	s := h.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.entry != nil && h.maxHoldTimer == nil && s.endCause == nil {
		s.client.warn("plumeria: the lock %q was garbage-collected without being released, so it stays held until "+
			"the client is closed; call Release on every guard",
			h.name)
	}
}

// Release releases the lock, and waits up to 1 s for the request to be written to the connection. It does not wait for
// a response, a new connection or a revoke hook, and does not wait at all if the lock stays cached.
//
// The error matches [ErrLost] if the guard was already lost, is suspended, or has been seen suspended and not confirmed
// since. Later calls do nothing and return the same result.
func (g *Guard) Release() error {
	// If Release were a method of hold, deferring it would not keep the guard reachable.
	defer runtime.KeepAlive(g)
	return g.releaseAndWrite()
}

// Release is like [Guard.Release].
func (p *Permit) Release() error {
	defer runtime.KeepAlive(p)
	return p.releaseAndWrite()
}

// String returns the lock's name for [fmt] and logs.
func (g *Guard) String() string { return fmt.Sprintf("plumeria.Guard(%q)", g.Name()) }

// GoString is like [Guard.String].
func (g *Guard) GoString() string { return g.String() }

// String is like [Guard.String].
func (p *Permit) String() string { return fmt.Sprintf("plumeria.Permit(%q)", p.Name()) }

// GoString is like [Guard.String].
func (p *Permit) GoString() string { return p.String() }
