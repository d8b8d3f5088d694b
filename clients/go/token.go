package plumeria

// grantAcquisition identifies one of the acquisitions that a grant has served.
type grantAcquisition struct {
	grant *grant
	// The value of grant.acquisitions at the start of this acquisition.
	number uint64
}

// Token returns the fencing token. Later grants have higher tokens. Present it to the resource before your first read,
// as [Database.Fenced] does.
//
// By default, an exclusive acquisition never shares its token with a later one. Call Token before releasing the lock:
// if a later acquisition has reused the grant by the time of your first call, Token returns 0, which every fence
// rejects. With explicit caching, all acquisitions under one grant share its token.
func (h *hold) Token() uint64 {
	// An application's tests may use a zero Guard.
	if h == nil {
		return 0
	}
	h.session.mu.Lock()
	defer h.session.mu.Unlock()
	if !h.isTokenRead && h.isRetired && h.caching == HotCache {
		h.readTokenLate()
	}
	if h.isTokenRead = true; h.isTokenReused {
		return 0
	}
	return h.token
}

// readTokenLate handles a token that is first read after its acquisition has ended (C3).
func (h *hold) readTokenLate() {
	s := h.session
	isExclusive := false
	for i, acquisition := range h.grants {
		if h.mode(i) == Exclusive {
			isExclusive = true
			h.isTokenReused = h.isTokenReused || acquisition.grant.acquisitions != acquisition.number
		}
	}
	if h.isTokenReused {
		s.client.warn("plumeria: the token of %q was first read after the lock was released and reused, so you get "+
			"token 0, which every fence rejects; read the token while you hold the lock", h.name)
	} else if isExclusive {
		s.onEntered()
		h.reserveToken()
		s.settle(h.locks...)
	}
}

// reserveToken stops the hold's grants from being reused by later acquisitions that must not share its token (C3).
func (h *hold) reserveToken() {
	for i, acquisition := range h.grants {
		g := acquisition.grant
		g.isTokenRead = true
		g.isSingleAcquisition = g.isSingleAcquisition || h.caching == HotCache && h.mode(i) == Exclusive
	}
}
