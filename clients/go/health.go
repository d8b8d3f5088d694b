package plumeria

import (
	"log"
	"sync/atomic"
	"time"
)

// State indicates whether a client can acquire locks. Use it in health checks.
type State string

// The possible client states.
const (
	// StateIdle means that the client has lost its session. The next call opens a new one.
	StateIdle State = "idle"
	// StateConnected means that the lease is valid and a primary is responding.
	StateConnected State = "connected"
	// StateDisconnected means that the client has or needs a session, but no primary is responding.
	StateDisconnected State = "disconnected"
	// StateClosed means that the application has called [Client.Close].
	StateClosed State = "closed"
)

// State returns the current state without sending a request.
func (c *Client) State() State {
	c.mu.Lock()
	isClosed := c.context.Err() != nil
	isOpening := c.opening != nil
	s := c.current.Load()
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

// warn logs a fault, or the recovery from one. It does not block.
func (c *Client) warn(format string, arguments ...any) {
	logf := c.config.Logf
	if logf == nil {
		logf = log.Printf
	}
	c.log.add(func() { logf(format, arguments...) }, logLinesMax)
}

// logInfo logs a routine event. The log package has no levels, so it is only sent to the application's Logf.
func (c *Client) logInfo(format string, arguments ...any) {
	if c.config.Logf != nil {
		c.warn(format, arguments...)
	}
}

// Maximum number of queued log lines. Any more are dropped while the logger is blocked.
const logLinesMax = 256

// mayWarn allows one warning per interval. last holds the time of the previous warning.
func mayWarn(last *atomic.Pointer[time.Time], interval time.Duration) bool {
	before := last.Load()
	now := time.Now()
	return (before == nil || now.Sub(*before) >= interval) && last.CompareAndSwap(before, &now)
}
