package plumeria

import (
	"context"
	"fmt"
	"reflect"
	"runtime"
	"runtime/debug"
	"strings"
)

// callWork calls the work. Its frame shows the address of the hold in the goroutine's stack trace.
//
//go:noinline
func callWork(h *hold, ctx context.Context, work func(context.Context) error) error {
	err := work(ctx)
	// A trace has the exact value only of an argument that is still in use.
	runtime.KeepAlive(h)
	return err
}

// ownStack is the stack trace of the calling goroutine. Its first use reads it.
type ownStack struct{ trace string }

// runs reports whether the caller is inside the work of this hold. The trace of a deep stack omits frames.
func (o *ownStack) runs(h *hold) bool {
	if o.trace == "" {
		o.trace = string(debug.Stack())
	}
	function := runtime.FuncForPC(reflect.ValueOf(callWork).Pointer()).Name()
	return strings.Contains(o.trace, fmt.Sprintf("\n%s(%p, ", function, h))
}

// stopOwnWork makes manual guards of the critical sections that run on the calling goroutine, because a close cannot
// wait for its own caller (C5). If the trace omits a frame, the close waits for that section as for any other.
func (s *session) stopOwnWork() {
	var stack ownStack
	s.enter()
	defer s.mu.Unlock()
	for _, h := range s.users(isSection) {
		if stack.runs(h) {
			h.isSection = false
			if h.err != nil {
				h.openGate()
				h.dismiss()
			}
		}
	}
	s.settle()
}
