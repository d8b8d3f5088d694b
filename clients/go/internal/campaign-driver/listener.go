package main

import (
	"fmt"
	"strings"
	"sync"

	plumeria "example.org/plumeria/clients/go"
)

// recorder is the listener that the "listener" setting installs.
type recorder struct {
	// A faulty listener panics on its first event, records the second, and then blocks.
	isFaulty, hasPanicked bool

	mu    sync.Mutex
	words []string
}

func (r *recorder) OnUse(use plumeria.Use) {
	r.record(fmt.Sprintf("%s:%s:%s:%d:%d", use.Kind, use.Name, use.Outcome, use.Wait.Milliseconds(), use.Hold.Milliseconds()))
}

func (r *recorder) OnChange(change plumeria.Change) { r.record("state:" + string(change)) }

func (r *recorder) record(word string) {
	if r.isFaulty && !r.hasPanicked {
		r.hasPanicked = true
		panic("the listener is faulty")
	}
	r.mu.Lock()
	r.words = append(r.words, word)
	r.mu.Unlock()
	if r.isFaulty {
		select {}
	}
}

// events returns the response to the "events" command.
func (r *recorder) events() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(append([]string{"events"}, r.words...), " ")
}
