package plumeria

import (
	"sync"
	"time"
)

// Maximum time to wait for the log queue, or the listener queue, to drain.
const drainWait = time.Second

// callQueue runs application callbacks in order on its own goroutine, so a callback that blocks cannot delay renewals.
type callQueue struct {
	mu    sync.Mutex
	calls []func()
	// Whether a call has been dropped since the queue was last empty.
	hasDropped bool
	// Whether the goroutine is running.
	isRunning bool
}

// add queues the call, or drops it if limit calls are already queued.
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

// run continues on a new goroutine if a callback exits this one, for example through t.Fatal (C12).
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

// drain waits for the calls that are currently queued.
func (q *callQueue) drain() {
	q.mu.Lock()
	isRunning := q.isRunning
	done := make(chan struct{})
	q.mu.Unlock()
	if !isRunning {
		return
	}
	// The limit keeps these markers from piling up behind a call that blocks forever.
	q.add(func() { close(done) }, 2*eventsMax)
	select {
	case <-done:
	case <-time.After(drainWait):
	}
}
