package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
)

// never is the time of something that has not happened.
const never = math.MaxInt64

// line holds the fields of every kind of line.
type line struct {
	Lock, Semaphore, Job string

	Session  uint64
	Action   json.RawMessage
	Called   int64
	Returned *[2]json.RawMessage

	Promise *struct {
		grant
		Mode    string
		Until   int64
		Dropped *int64
	}
	Permit *struct {
		permit
		Called, Returned, Until int64
	}
	Start    *period
	Transfer *struct {
		From  uint64
		Until int64
	}
	Claim *struct {
		From   uint64
		Called int64
		Token  *uint64
	}
}

// span is the time from a call to its return.
type span struct{ called, returned int64 }

func (s span) of(input any) porcupine.Operation {
	return porcupine.Operation{Input: input, Call: s.called, Return: s.returned}
}

// history collects the lines of one file.
type history struct {
	objects map[string]*object
	// Operations by lock and grant. They are complete only once we know when the sessions ended.
	uses map[*object]map[grant][]porcupine.Operation
	// When each session ended.
	ends    map[uint64]span
	tickets map[ticketKey]*ticket
}

// readHistory returns the locks, semaphores and jobs, sorted by name.
func readHistory(reader io.Reader) ([]*object, error) {
	h := history{map[string]*object{}, map[*object]map[grant][]porcupine.Operation{}, map[uint64]span{}, map[ticketKey]*ticket{}}
	lines := bufio.NewScanner(reader)
	for number := 1; lines.Scan(); number++ {
		var l line
		err := json.Unmarshal(lines.Bytes(), &l)
		if err == nil {
			err = h.add(&l)
		}
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
	}
	if err := lines.Err(); err != nil {
		return nil, err
	}
	for lock, grants := range h.uses {
		for g, operations := range grants {
			lock.add(g.Token, h.complete(g, operations)...)
		}
	}
	h.applyTickets()
	if len(h.objects) == 0 {
		return nil, errors.New("the history has no grant")
	}
	return slices.SortedFunc(maps.Values(h.objects), func(a, b *object) int { return cmp.Compare(a.name, b.name) }), nil
}

func (h *history) object(kind, name string, model porcupine.Model) *object {
	name = fmt.Sprintf("%s %q", kind, name)
	if h.objects[name] == nil {
		h.objects[name] = &object{name: name, model: model, groups: map[uint64]*group{}}
	}
	return h.objects[name]
}

func (h *history) addAcquisition(name string, g grant, operation porcupine.Operation) {
	lock := h.object("lock", name, lockModel)
	if h.uses[lock] == nil {
		h.uses[lock] = map[grant][]porcupine.Operation{}
	}
	h.uses[lock][g] = append(h.uses[lock][g], operation)
}

func (h *history) add(l *line) error {
	switch {
	case l.Action != nil:
		return h.addOperation(l)
	case l.Promise != nil && l.Lock != "":
		p := l.Promise
		if p.Dropped != nil && *p.Dropped < p.Until {
			p.Until = *p.Dropped
		}
		isExclusive, err := isExclusive(p.Mode)
		h.addAcquisition(l.Lock, p.grant, span{p.Until, p.Until}.of(promised{p.grant, isExclusive}))
		return err
	case l.Transfer != nil && l.Lock != "":
		h.ticket(ticketKey{l.Lock, l.Transfer.From}, l.Transfer.Until).isParked = true
	case l.Claim != nil && l.Lock != "":
		if t := h.ticket(ticketKey{l.Lock, l.Claim.From}, l.Claim.Called); l.Claim.Token != nil {
			t.claimed = append(t.claimed, *l.Claim.Token)
		}
	case l.Permit != nil && l.Semaphore != "" && l.Permit.Called <= l.Permit.Returned:
		p := l.Permit
		acquired, released := span{p.Called, p.Returned}, span{p.Until, p.Until}
		if p.Until <= p.Returned {
			// The permit was already invalid when it arrived, so it ended during the call.
			released = acquired
		}
		semaphore := h.object("semaphore", l.Semaphore, semaphoreModel)
		semaphore.add(p.Token, acquired.of(acquirePermit{p.permit}), released.of(releasePermit{p.permit}))
	case l.Start != nil && l.Job != "" && l.Start.From < l.Start.Until:
		// A start has no timestamp. Marks only advance, so the periods determine the order.
		p := *l.Start
		job := h.object("job", l.Job, jobModel)
		job.add(uint64(p.From), span{p.From, p.From}.of(p))
		job.groups[uint64(p.From)].extend(p.Until)
	default:
		return errors.New("it is no operation, promise, transfer, claim, permit or start")
	}
	return nil
}

func (h *history) addOperation(l *line) error {
	when := span{l.Called, never}
	var word string
	var answer struct{ Granted *struct{ Token uint64 } }
	if l.Returned != nil {
		if err := json.Unmarshal(l.Returned[0], &when.returned); err != nil || when.returned < when.called {
			return errors.New("the time of the return is no number, or lies before the call")
		}
		if json.Unmarshal(l.Returned[1], &word) != nil && (json.Unmarshal(l.Returned[1], &answer) != nil || answer.Granted == nil) {
			return fmt.Errorf("the models do not know the answer %s", l.Returned[1])
		}
	}
	if string(l.Action) == `"expire"` {
		h.ends[l.Session] = when
		return nil
	}
	var action struct {
		Acquire *struct{ Mode string }
		Release *struct{ Token uint64 }
	}
	isKnown := json.Unmarshal(l.Action, &action) == nil && l.Lock != ""
	switch {
	case isKnown && action.Acquire != nil && answer.Granted != nil:
		g := grant{l.Session, answer.Granted.Token}
		isExclusive, err := isExclusive(action.Acquire.Mode)
		h.addAcquisition(l.Lock, g, when.of(acquire{grant: g, isExclusive: isExclusive}))
		return err
	case isKnown && action.Acquire != nil && (l.Returned == nil || word == "busy" || word == "withdrawn"):
		// No caller got a guard, and an acquire may fail at any time.
	case isKnown && action.Release != nil && (l.Returned == nil || word == "done"):
		g := grant{l.Session, action.Release.Token}
		h.addAcquisition(l.Lock, g, when.of(release{g}))
	default:
		return fmt.Errorf("the models do not know the action %s with this answer", l.Action)
	}
	return nil
}

func isExclusive(mode string) (bool, error) {
	if mode != "exclusive" && mode != "shared" {
		return false, fmt.Errorf("%q is not a mode", mode)
	}
	return mode == "exclusive", nil
}

// complete gives each guard of a grant a release with a known return, and applies the end of the session.
func (h *history) complete(g grant, operations []porcupine.Operation) []porcupine.Operation {
	end, hasEnded := h.ends[g.Session]
	if !hasEnded {
		end = span{never, never}
	}
	guards, lastReturn := 0, int64(0)
	for i, operation := range operations {
		switch input := operation.Input.(type) {
		case release:
			guards--
		case acquire:
			guards++
			input.isAfterEnd = operation.Call > end.returned
			operations[i].Input = input
			lastReturn = max(lastReturn, operation.Return)
		}
	}
	for ; guards > 0; guards-- {
		operations = append(operations, end.of(release{g}))
	}
	// An earlier release never makes an order illegal, so the search need not try any time after all of the grant's guards
	// exist.
	for i, operation := range operations {
		if _, isRelease := operation.Input.(release); isRelease && operation.Return == never {
			operations[i].Return = max(operation.Call, lastReturn)
		}
	}
	return operations
}
