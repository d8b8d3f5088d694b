package plumeria

import "example.org/plumeria/clients/go/internal/wire"

// permits are the permits that a session holds, waits for or releases.
type permits struct {
	all map[*permit]struct{}
	// Those that were abandoned, and whose release has no answer yet.
	leaving  map[*permit]struct{}
	byNumber map[uint64]*permit
}

func newPermits() permits {
	return permits{all: map[*permit]struct{}{}, leaving: map[*permit]struct{}{}, byNumber: map[uint64]*permit{}}
}

// permit is one user's request for a permit. Like a lock, it has at most one unanswered request. The
// session's mutex guards it.
type permit struct {
	session *session
	Semaphore
	wait
	options options

	// Number of the acquire, or 0 if the server has nothing of this permit.
	number uint64
	// Token of the grant, or 0.
	token uint64
	slot  uint32
	// The client must repeat the queued acquire (L11).
	isStale bool
	// The request must be released. Unless the wait is over, a new one follows.
	mustRelease bool
	isPending   bool
	sending     outboxEntry
	// The server has queued the request (C6).
	wasQueued bool

	// A try must not fail because of the session's own releases, so it waits for them.
	releasesAhead []*permit
	// Tries that wait for the release of this permit.
	triesBehind []*permit
}

func (p *permit) join() {
	all := &p.session.permits
	all.all[p], p.sending.owner = struct{}{}, p
	if p.inUse != nil {
		for other := range all.leaving {
			if other.name == p.name {
				other.triesBehind = append(other.triesBehind, p)
				p.releasesAhead = append(p.releasesAhead, other)
			}
		}
	}
	p.settle()
}

// finish ends the wait without a permit, unless it is over.
func (p *permit) finish(err error) {
	if p.end(err) {
		for _, other := range p.releasesAhead {
			other.triesBehind = without(other.triesBehind, p)
		}
		p.abandon()
	}
}

// abandon releases the permit, whether it was granted or not (L34).
func (p *permit) abandon() {
	p.mustRelease = true
	p.session.permits.leaving[p] = struct{}{}
	p.settle()
}

func (p *permit) settle() {
	s := p.session
	s.onToken(p.token)
	if p.isPending || s.ended != nil {
		return
	}
	if p.token != 0 && !p.mustRelease && s.isLive && p.end(nil) {
		p.hold = &hold{name: p.name, token: p.token, permit: p}
		s.begin(p.hold, p.options)
	}
	if p.isOver && p.number == 0 {
		delete(s.permits.all, p)
		delete(s.permits.leaving, p)
		for _, try := range p.triesBehind {
			try.releasesAhead = without(try.releasesAhead, p)
			try.settle()
		}
		p.triesBehind = nil
	}
	_, due := p.nextStep()
	s.outbox.setDue(&p.sending, due)
}

func (p *permit) nextStep() (func(*permit) *request, priority) {
	switch {
	case p.isPending:
	case p.number == 0 && !p.isOver && len(p.releasesAhead) == 0:
		return (*permit).ask, asking
	case p.number != 0 && p.mustRelease:
		return (*permit).release, freeing
	case p.number != 0 && p.token == 0 && p.isStale:
		return (*permit).ask, repeating
	}
	return nil, notDue
}

func (p *permit) nextRequest() *request {
	step, _ := p.nextStep()
	if step == nil {
		return nil
	}
	p.isPending = true
	return step(p)
}

// ask sends the acquire, or repeats it under its number.
func (p *permit) ask() *request {
	command := wire.Command{
		Kind: wire.AcquirePermit, Name: p.name, Limit: uint32(p.limit), Weight: uint32(p.weight), Waits: p.inUse == nil,
	}
	p.isStale = false
	if p.number != 0 {
		return &request{Request: wire.Request{Number: p.number, Command: command}, answered: p.onAcquire}
	}
	r := p.session.outbox.number(command, p.onAcquire)
	p.number, p.session.permits.byNumber[r.Number] = r.Number, p
	return r
}

func (p *permit) onAcquire(_ uint64, outcome wire.Outcome) {
	p.isPending = false
	switch outcome.Kind {
	case wire.PermitGranted:
		p.token, p.slot = outcome.Token, outcome.Slot
	case wire.Queued:
		p.wasQueued = true
	case wire.NoPermit:
		p.forget()
		p.finish(&Error{Name: p.name, Kind: ErrInUse})
	case wire.LimitReached, wire.Denied:
		p.finish(refusalIn(p.name, outcome))
	default:
		// An operator took the permit before the client learned of its grant.
		p.mustRelease = true
	}
	p.settle()
}

func (p *permit) release() *request {
	command := wire.Command{Kind: wire.ReleasePermit, Name: p.name, Acquire: p.number}
	return p.session.outbox.number(command, func(uint64, wire.Outcome) {
		p.isPending = false
		p.forget()
		p.settle()
	})
}

// forget notes that the server has nothing of this permit.
func (p *permit) forget() {
	delete(p.session.permits.byNumber, p.number)
	p.number, p.token, p.mustRelease = 0, 0, false
}

func (s *session) onPermitNotice(notice wire.Notice) {
	p := s.permits.byNumber[notice.Acquire]
	switch {
	case p == nil:
		// The client forgets a permit only after its release, which also confirms a forced end.
		return
	case notice.Kind == wire.NoticePermitGranted:
		p.token, p.slot = notice.Token, notice.Slot
	case p.hold != nil:
		s.force(func(h *hold) bool { return h.permit == p })
	default:
		p.mustRelease = true
	}
	p.settle()
}
