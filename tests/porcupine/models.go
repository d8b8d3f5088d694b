package main

import (
	"fmt"
	"maps"

	"github.com/anishathalye/porcupine"
)

// grant is one period in which a session holds a lock. Several guards can use it.
type grant struct{ Session, Token uint64 }

func (g grant) String() string { return fmt.Sprintf("token %d of session %d", g.Token, g.Session) }

// The operations on a lock.
type (
	// acquire gives a caller a guard.
	acquire struct {
		grant
		isExclusive bool
		// Whether it was called after the cluster had ended the session.
		isAfterEnd bool
		// If the grant began with a claim: the sender's token, and the number of successful claims of that ticket.
		from   uint64
		claims int
	}
	// release ends one guard of a grant.
	release struct{ grant }
	// promised is the last moment at which a guard guaranteed that there were no conflicting grants.
	promised struct {
		grant
		isExclusive bool
	}
)

var modeNames = map[bool]string{false: "shared", true: "exclusive"}

func (a acquire) String() string {
	return fmt.Sprint(modeNames[a.isExclusive], " guard with ", a.grant)
}
func (r release) String() string  { return fmt.Sprint("end of a guard with ", r.grant) }
func (p promised) String() string { return fmt.Sprint("end of a promise with ", p.grant) }

// lockState is a lock as its users see it.
type lockState struct {
	// Grant of the last exclusive guard, and whether that guard still exists.
	writer    grant
	isWriting bool
	// For each session, the grant of its latest shared guard since then.
	readers map[uint64]reader
}

type reader struct {
	token  uint64
	guards int
}

// lockModel has these rules:
//
//   - An exclusive guard excludes all other guards, including those of its own session.
//   - A grant has a greater token than each earlier grant that conflicts with it.
//   - A session has one grant at a time. It can use that grant again until a conflicting one follows.
//   - No conflicting grant follows before the end of a promise (L28).
//   - A session that has ended gets no guard (L7).
//   - A parked lock gets no grant before its claim or deadline. A ticket gives the next grant, once (L40).
var lockModel = porcupine.Model{
	Init: func() any { return lockState{} },
	Step: func(state, input, _ any) (bool, any) {
		s := state.(lockState)
		switch operation := input.(type) {
		case acquire:
			return s.acquire(operation)
		case release:
			return s.release(operation.grant)
		default:
			return s.keepsGuarantee(operation.(promised)), s
		}
	},
	Equal: func(one, other any) bool {
		a, b := one.(lockState), other.(lockState)
		return a.writer == b.writer && a.isWriting == b.isWriting && maps.Equal(a.readers, b.readers)
	},
}

// mayFollow reports whether a guard of this grant may follow a conflicting guard of the earlier one.
func (g grant) mayFollow(earlier grant) bool { return g == earlier || g.Token > earlier.Token }

func (s lockState) acquire(a acquire) (bool, lockState) {
	if s.isWriting || a.isAfterEnd || !a.mayFollow(s.writer) || a.claims > 0 && !s.mayClaim(a) {
		return false, s
	}
	if a.isExclusive {
		for session, r := range s.readers {
			if r.guards > 0 || !a.mayFollow(grant{session, r.token}) {
				return false, s
			}
		}
		return true, lockState{writer: a.grant, isWriting: true}
	}
	own := s.readers[a.Session]
	if a.Token < own.token || a.Token > own.token && own.guards > 0 {
		return false, s
	}
	s.readers = with(s.readers, a.Session, reader{a.Token, own.guards + 1})
	return true, s
}

func (s lockState) release(g grant) (bool, lockState) {
	if s.isWriting {
		s.isWriting = false
		return g == s.writer, s
	}
	own := s.readers[g.Session]
	if own.token != g.Token || own.guards == 0 {
		return false, s
	}
	s.readers = with(s.readers, g.Session, reader{own.token, own.guards - 1})
	return true, s
}

func (s lockState) keepsGuarantee(p promised) bool {
	for _, r := range s.readers {
		if p.isExclusive && r.token > p.Token {
			return false
		}
	}
	return s.writer.Token <= p.Token
}

type permit struct{ Session, Token, Limit, Weight, Slot uint64 }

// The operations on a semaphore.
type (
	acquirePermit struct{ permit }
	releasePermit struct{ permit }
)

func (a acquirePermit) String() string { return fmt.Sprintf("permit %+v", a.permit) }
func (r releasePermit) String() string { return fmt.Sprintf("end of the permit %+v", r.permit) }

// slot holds the token of its latest permit, and that permit's weight while it is held.
type slot struct{ token, weight uint64 }

// semaphoreModel has these rules:
//
//   - The weights of all holders stay within the limit of the new request (L33).
//   - A slot has one holder at a time, and its tokens increase.
//   - A later permit never has a smaller token.
var semaphoreModel = porcupine.Model{
	Init: func() any { return map[uint64]slot{} },
	Step: func(state, input, _ any) (bool, any) {
		slots := state.(map[uint64]slot)
		if p, isRelease := input.(releasePermit); isRelease {
			return slots[p.Slot] == slot{p.Token, p.Weight}, with(slots, p.Slot, slot{token: p.Token})
		}
		p := input.(acquirePermit)
		units, isLatest := p.Weight, true
		for _, other := range slots {
			units, isLatest = units+other.weight, isLatest && other.token <= p.Token
		}
		own := slots[p.Slot]
		isLegal := units <= p.Limit && isLatest && own.weight == 0 && own.token < p.Token
		return isLegal, with(slots, p.Slot, slot{p.Token, p.Weight})
	},
	Equal: func(one, other any) bool { return maps.Equal(one.(map[uint64]slot), other.(map[uint64]slot)) },
}

// period is the start of a job for this time, in ms since 1970.
type period struct {
	Session uint64
	From    int64 `json:"from_ms"`
	Until   int64 `json:"until_ms"`
}

func (p period) String() string {
	return fmt.Sprintf("start by session %d for the period from %d to %d", p.Session, p.From, p.Until)
}

// jobModel has one rule: a period begins at or after the end of the marked one (L35).
var jobModel = porcupine.Model{
	Init: func() any { return int64(0) },
	Step: func(marked, input, _ any) (bool, any) {
		p := input.(period)
		return p.From >= marked.(int64), p.Until
	},
}

// with returns a modified copy, because Porcupine keeps the earlier states.
func with[T any](entries map[uint64]T, key uint64, value T) map[uint64]T {
	changed := make(map[uint64]T, len(entries)+1)
	maps.Copy(changed, entries)
	changed[key] = value
	return changed
}
