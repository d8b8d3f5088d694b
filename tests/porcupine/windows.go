package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// Porcupine's memory use is quadratic in the number of operations, so a long history is checked in windows. A window
// contains the operations of a run of consecutive tokens, plus those of the preceding token and of every earlier token
// with a call after the window's first return.
//
// A linearizable history stays linearizable if some of its tokens are removed, so a window never reports a false
// violation. The tokens that a window leaves out can be ordered before it, so no violation is hidden either.
const (
	// Operations per window, not counting those of earlier tokens.
	windowOperations = 1000
	// A larger window counts as undecided. One of this size needs about 500 MB.
	windowOperationsMax = 60_000
)

// object is a lock, a semaphore or a job.
type object struct {
	name  string
	model porcupine.Model
	// Keyed by token or, for a job, by the start of the period.
	groups map[uint64]*group
}

// group holds all operations with the same token.
type group struct {
	token      uint64
	operations []porcupine.Operation
	// Earliest return of an operation that changes the state.
	firstReturn int64
	// Until this time, the group can delay operations with greater tokens.
	lastCall int64
}

func (o *object) add(token uint64, operations ...porcupine.Operation) {
	g := o.groups[token]
	if g == nil {
		g = &group{token: token, firstReturn: never}
		o.groups[token] = g
	}
	g.operations = append(g.operations, operations...)
	for _, operation := range operations {
		g.extend(operation.Call)
		if _, onlyReads := operation.Input.(promised); !onlyReads && operation.Return < g.firstReturn {
			g.firstReturn = operation.Return
		}
	}
}

func (g *group) extend(until int64) { g.lastCall = max(g.lastCall, until) }

// check returns the first window that is illegal, or else one that is undecided.
func (o *object) check(size int, timeout time.Duration) (porcupine.CheckResult, []porcupine.Operation) {
	groups := slices.SortedFunc(maps.Values(o.groups), func(a, b *group) int { return cmp.Compare(a.token, b.token) })
	// For each group, the last call of this one and all earlier ones.
	lastCalls := make([]int64, len(groups))
	for i, last := 0, int64(0); i < len(groups); i++ {
		last = max(last, groups[i].lastCall)
		lastCalls[i] = last
	}

	result, open := porcupine.Ok, []porcupine.Operation(nil)
	for first, next := 0, 0; first < len(groups); first = next {
		var window []porcupine.Operation
		firstReturn := int64(never)
		for ; next < len(groups) && len(window) < size; next++ {
			window = append(window, groups[next].operations...)
			if groups[next].firstReturn < firstReturn {
				firstReturn = groups[next].firstReturn
			}
		}
		// A part of an oversized window can still show a violation.
		isWhole := true
		for i := first - 1; i >= 0 && isWhole && (i == first-1 || lastCalls[i] >= firstReturn); i-- {
			if isWhole = len(window)+len(groups[i].operations) <= windowOperationsMax; isWhole &&
				(i == first-1 || groups[i].lastCall >= firstReturn) {
				window = append(window, groups[i].operations...)
			}
		}
		found := porcupine.Unknown
		if len(window) <= windowOperationsMax {
			found = porcupine.CheckOperationsTimeout(o.model, window, timeout)
		}
		if found == porcupine.Illegal {
			return found, window
		} else if found == porcupine.Unknown || !isWhole {
			result, open = porcupine.Unknown, window
		}
	}
	return result, open
}

// describe shows where the longest legal order of an illegal window ends.
func (o *object) describe(window []porcupine.Operation, timeout time.Duration) string {
	const shown = 6
	_, info := porcupine.CheckOperationsVerbose(o.model, window, timeout)
	var longest []int
	for _, order := range info.PartialLinearizations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	line := func(operation porcupine.Operation) string {
		return fmt.Sprintf("\n  %d to %d: %v", operation.Call, operation.Return, operation.Input)
	}
	text, isOrdered := o.name+"\nThe longest legal order ends with:", map[int]bool{}
	for position, i := range longest {
		if isOrdered[i] = true; position >= len(longest)-shown {
			text += line(window[i])
		}
	}
	var rest []porcupine.Operation
	for i, operation := range window {
		if !isOrdered[i] {
			rest = append(rest, operation)
		}
	}
	slices.SortStableFunc(rest, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	text += "\nThe first of these operations must follow, and cannot:"
	for i := 0; i < len(rest) && i < shown; i++ {
		text += line(rest[i])
	}
	return text
}
