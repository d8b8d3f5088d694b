package plumeria

import (
	"context"
	"fmt"
	"reflect"
	"runtime"
	"runtime/debug"
	"strings"
)

// callWork calls work. Its frame makes the hold's address appear in the goroutine's stack trace.
//
//go:noinline
func callWork(h *hold, ctx context.Context, work func(context.Context) error) error {
	err := work(ctx)
	// A stack trace shows an argument's exact value only while that argument is live.
	runtime.KeepAlive(h)
	return err
}

// ownStack is the calling goroutine's stack trace, captured on first use.
type ownStack struct{ trace string }

// runs reports whether the caller is inside this hold's work. It can miss that in a deep stack, whose trace omits
// frames.
func (o *ownStack) runs(h *hold) bool {
	if o.trace == "" {
		o.trace = string(debug.Stack())
	}
	function := runtime.FuncForPC(reflect.ValueOf(callWork).Pointer()).Name()
	return strings.Contains(o.trace, fmt.Sprintf("\n%s(%p, ", function, h))
}

// stopOwnWork turns the critical sections running on the calling goroutine into manual guards, because Close cannot
// wait for its own caller (C5). If the trace omits a section's frame, Close waits for it like any other.
func (s *session) stopOwnWork() {
	var stack ownStack
	s.enter()
	defer s.mu.Unlock()
	for _, h := range s.users(isSection) {
		if stack.runs(h) {
			h.isSection = false
			if h.err != nil {
				h.openGate()
				h.retireAfterGuarantee()
			}
		}
	}
	s.settle()
}
