package plumeria

import (
	"sync"
	"time"
)

// Longest wait for the log, and for the listener.
const drainWait = time.Second

// callQueue calls the program in order, in a goroutine of its own. So a call that blocks stops no renewal.
type callQueue struct {
	mu    sync.Mutex
	calls []func()
	// Whether a call was dropped since the queue was empty.
	hasDropped bool
	// Whether the goroutine runs.
	isRunning bool
}

// add drops the call if limit calls are queued.
func (q *callQueue) add(call func(), limit int) (isFirstDrop bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.calls) >= limit {
		isFirstDrop, q.hasDropped = !q.hasDropped, true
		return isFirstDrop
	}
	q.calls = append(q.calls, call)
	if !q.isRunning {
		q.isRunning = true
		go q.run()
	}
	return false
}

// run continues in a new goroutine if a call ends this one, for example with t.Fatal (C12).
func (q *callQueue) run() {
	call := q.next()
	defer func() {
		if call != nil {
			go q.run()
		}
	}()
	for ; call != nil; call = q.next() {
		call()
	}
}

func (q *callQueue) next() (call func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.calls) == 0 {
		q.calls = nil
		q.isRunning = false
		q.hasDropped = false
		return nil
	}
	call, q.calls = q.calls[0], q.calls[1:]
	return call
}

// drain waits for the calls that are queued now.
func (q *callQueue) drain() {
	q.mu.Lock()
	isRunning := q.isRunning
	done := make(chan struct{})
	q.mu.Unlock()
	if !isRunning {
		return
	}
	// A call that blocks forever must not let these markers pile up.
	q.add(func() { close(done) }, 2*eventsMax)
	select {
	case <-done:
	case <-time.After(drainWait):
	}
}
