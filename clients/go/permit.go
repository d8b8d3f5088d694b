package plumeria

import (
	"container/list"

	"example.org/plumeria/clients/go/internal/wire"
)

// permits tracks the permits that a session is holding, waiting for or releasing.
type permits struct {
	all map[*permit]struct{}
	// A try must not fail because of the session's own pending releases, so it waits for earlier ones. Each semaphore's
	// line contains the abandoned permits whose releases are unanswered, and the tries queued behind them. The values are
	// of type *permit, and no line is empty.
	queues   map[string]*list.List
	byNumber map[uint64]*permit
	// Total weight of the validly held permits of each semaphore. Zero entries are removed.
	heldWeights map[string]int64
}

func newPermits() permits {
	return permits{
		all: map[*permit]struct{}{}, queues: map[string]*list.List{}, byNumber: map[uint64]*permit{},
		heldWeights: map[string]int64{},
	}
}

func (all *permits) addTaken(name string, weight int) {
	all.heldWeights[name] += int64(weight)
	if all.heldWeights[name] == 0 {
		delete(all.heldWeights, name)
	}
}

// permit is one user's request for a permit. Like a lock, it has at most one unanswered request. The
// session's mutex guards it.
type permit struct {
	session *session
	Semaphore
	wait
	options options

	// Request number of the acquire, or 0 if the server has no record of this permit.
	number uint64
	// Token of the grant, or 0.
	token uint64
	slot  uint32
	// The client must resend the queued acquire (L11).
	isStale bool
	// The request must be released. If the caller is still waiting, a new one follows.
	mustRelease       bool
	hasPendingRequest bool
	outboxEntry       outboxEntry
	// The server has queued the request (C6).
	wasQueued bool
	// Its place in the semaphore's line, or nil.
	place *list.Element
}

func (p *permit) join() {
	all := &p.session.permits
	all.all[p] = struct{}{}
	p.outboxEntry.owner = p
	if p.inUse != nil && all.queues[p.name] != nil {
		p.enterQueue()
	}
	p.settle()
}

// finish ends the wait without a permit, unless it has already ended.
func (p *permit) finish(err error) {
	if p.end(err) {
		p.abandon()
	}
}

// abandon releases the permit, whether or not it was granted (L34).
func (p *permit) abandon() {
	p.mustRelease = true
	p.enterQueue()
	p.settle()
}

func (p *permit) enterQueue() {
	lines := p.session.permits.queues
	if lines[p.name] == nil {
		lines[p.name] = list.New()
	}
	if p.place == nil {
		p.place = lines[p.name].PushBack(p)
	}
}

// leaveQueue also starts any tries that no longer have a release ahead of them.
func (p *permit) leaveQueue() {
	if p.place == nil {
		return
	}
	lines := p.session.permits.queues
	line := lines[p.name]
	line.Remove(p.place)
	p.place = nil
	for line.Len() > 0 {
		first := line.Front().Value.(*permit)
		if first.isOver {
			return
		}
		line.Remove(first.place)
		first.place = nil
		first.settle()
	}
	delete(lines, p.name)
}

func (p *permit) settle() {
	s := p.session
	s.onToken(p.token)
	if p.hasPendingRequest || s.endCause != nil {
		return
	}
	if p.token != 0 && !p.mustRelease && s.isLive && p.end(nil) {
		p.hold = &hold{name: p.name, token: p.token, permit: p}
		s.permits.addTaken(p.name, p.weight)
		s.beginAcquisition(p.hold, p.options)
	}
	if p.isOver && p.number == 0 {
		delete(s.permits.all, p)
		p.leaveQueue()
	}
	_, due := p.nextStep()
	s.outbox.setDue(&p.outboxEntry, due)
}

func (p *permit) nextStep() (func(*permit) *request, priority) {
	switch {
	case p.hasPendingRequest:
	case p.number == 0 && !p.isOver && p.place == nil:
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
	p.hasPendingRequest = true
	return step(p)
}

// ask sends the acquire, or resends it under the same number.
func (p *permit) ask() *request {
	command := wire.Command{
		Kind: wire.AcquirePermit, Name: p.name, Limit: uint32(p.limit), Weight: uint32(p.weight), Waits: p.inUse == nil,
	}
	p.isStale = false
	if p.number != 0 {
		return &request{Number: p.number, Command: command, onOutcome: p.onAcquire}
	}
	r := p.session.outbox.number(command, p.onAcquire)
	p.number = r.Number
	p.session.permits.byNumber[r.Number] = p
	return r
}

func (p *permit) onAcquire(_ uint64, outcome wire.Outcome) {
	p.hasPendingRequest = false
	switch outcome.Kind {
	case wire.PermitGranted:
		p.token, p.slot = outcome.Token, outcome.Slot
	case wire.Queued:
		p.wasQueued = true
	case wire.NoPermit:
		p.forget()
		p.finish(&Error{Name: p.name, Kind: ErrInUse})
	case wire.LimitReached, wire.Denied:
		p.finish(rejectionError(p.name, outcome))
	default:
		// An operator forcibly released the permit before the client learned that it was granted.
		p.mustRelease = true
	}
	p.settle()
}

func (p *permit) release() *request {
	command := wire.Command{Kind: wire.ReleasePermit, Name: p.name, Acquire: p.number}
	return p.session.outbox.number(command, func(uint64, wire.Outcome) {
		p.hasPendingRequest = false
		p.forget()
		p.settle()
	})
}

// forget records that the server no longer knows about this permit.
func (p *permit) forget() {
	delete(p.session.permits.byNumber, p.number)
	p.number = 0
	p.token = 0
	p.mustRelease = false
}

func (s *session) onPermitNotice(notice wire.Notice) {
	p := s.permits.byNumber[notice.Acquire]
	switch {
	case p == nil:
		// The client forgets a permit only after releasing it, which also confirms a forced release.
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
