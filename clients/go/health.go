package plumeria

import (
	"log"
	"sync"
	"time"
)

// State says whether a client can get locks. Use it in a health check.
type State string

// The states of a client.
const (
	// StateIdle means that the client has lost its session. The next call opens a new one.
	StateIdle State = "idle"
	// StateConnected means that the lease is in force and a primary answers.
	StateConnected State = "connected"
	// StateDisconnected means that the client has or wants a session, but no primary answers.
	StateDisconnected State = "disconnected"
	// StateClosed means that the program has called [Client.Close].
	StateClosed State = "closed"
)

// State returns the current state, without a request.
func (c *Client) State() State {
	c.mu.Lock()
	isClosed, isOpening, s := c.context.Err() != nil, c.opening != nil, c.current.Load()
	c.mu.Unlock()
	switch {
	case isClosed:
		return StateClosed
	case s == nil && isOpening:
		return StateDisconnected
	case s == nil:
		return StateIdle
	}
	s.enter()
	defer s.mu.Unlock()
	if s.isServed() {
		return StateConnected
	}
	return StateDisconnected
}

// warn logs a fault or the end of one. It does not block.
func (c *Client) warn(format string, arguments ...any) {
	logf := c.config.Logf
	if logf == nil {
		logf = log.Printf
	}
	c.log.add(func() { logf(format, arguments...) })
}

// inform logs a normal event. The package log has no levels, so only the program's Logf gets it.
func (c *Client) inform(format string, arguments ...any) {
	if c.config.Logf != nil {
		c.warn(format, arguments...)
	}
}

const (
	// Further lines are dropped while the log blocks.
	logLinesMax = 256
	// Longest time for which Close waits for the log.
	logWait = time.Second
)

// logQueue writes lines in their order, in a goroutine of its own. So a full pipe stops no renewal.
type logQueue struct {
	mu    sync.Mutex
	lines []func()
	// Closed when the goroutine ends. Nil if there is none.
	done chan struct{}
}

func (q *logQueue) add(line func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines) < logLinesMax {
		q.lines = append(q.lines, line)
	}
	if q.done == nil {
		q.done = make(chan struct{})
		go q.write()
	}
}

// write gives each line a goroutine, because Logf can end it, for example with t.Fatal (C12).
func (q *logQueue) write() {
	if line := q.next(); line != nil {
		defer func() { go q.write() }()
		line()
	}
}

func (q *logQueue) next() (line func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines) == 0 {
		close(q.done)
		q.lines, q.done = nil, nil
		return nil
	}
	line, q.lines = q.lines[0], q.lines[1:]
	return line
}

func (q *logQueue) drain() {
	q.mu.Lock()
	done := q.done
	q.mu.Unlock()
	if done == nil {
		return
	}
	timer := time.NewTimer(logWait)
	defer timer.Stop()
	select {
	case <-done:
	case <-timer.C:
	}
}
