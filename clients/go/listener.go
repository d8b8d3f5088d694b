package plumeria

import (
	"context"
	"runtime/debug"
	"sync/atomic"
	"time"
)

// Listener receives a client's events. The plumeriaotel module provides one for OpenTelemetry.
//
// Events are delivered in order, one at a time, and never on a goroutine that uses a lock or renews the lease. If
// 10,000 events are queued, the client drops new ones and logs a warning. If the listener panics, the client logs the
// panic and continues. [Client.Close] waits up to 1 s for queued events.
type Listener interface {
	// OnUse is called once for each requested lock, permit or job run, when the acquisition ends or the call fails.
	// Each lock in a lock set is reported separately.
	OnUse(Use)
	// OnChange is called whenever the state of the client's session changes.
	OnChange(Change)
}

// WaitTracer is an optional interface that a [Listener] can implement to add spans to the caller's trace.
type WaitTracer interface {
	// BeginWait is called before any acquire call that is not served immediately from the cache, with the call's
	// context and first lock name. The client later calls end with the call's error, or nil. Both run on the acquiring
	// goroutine, so they must be fast and safe for concurrent use. A panic is logged, and the call continues.
	BeginWait(ctx context.Context, name string, kind UseKind) (end func(error))
}

// UseCounter is an optional interface that a [Listener] can implement to count current waiters and holders.
type UseCounter interface {
	// BeginCounting is called once by [Connect]. The current function returns the waiting calls and active
	// acquisitions. It first waits up to 1 s for the listener to receive all earlier events, so call it when exporting
	// metrics, not from the listener. The client calls end when it is closed.
	BeginCounting(current func() []CurrentUse) (end func())
}

// CurrentUse is a waiting call or an active acquisition. Each lock in a lock set has its own entry.
type CurrentUse struct {
	Name      string
	Kind      UseKind
	IsGranted bool
}

// Use describes a finished acquisition, or a call that was not granted.
type Use struct {
	Name    string
	Kind    UseKind
	Outcome Outcome
	// Wait is the time from the call until it was granted or failed.
	Wait time.Duration
	// Hold is the time from the grant until the acquisition ended, or 0 if there was no grant.
	Hold time.Duration
}

// UseKind identifies what a call requested.
type UseKind string

// The kinds of acquisition. A claim counts as a lock.
const (
	KindLock   UseKind = "lock"
	KindPermit UseKind = "permit"
	KindRun    UseKind = "run"
)

// Outcome describes how an acquisition or call ended.
type Outcome string

// The possible outcomes.
const (
	// OutcomeReleased means that the guard was valid until it was released.
	OutcomeReleased Outcome = "released"
	// OutcomeTransferred means that the lock was passed on with [Guard.Transfer].
	OutcomeTransferred Outcome = "transferred"
	// OutcomeLost means that the guard was lost. It is reported on release, or when the [MaxHold] expires.
	OutcomeLost Outcome = "lost"
	// OutcomeTimeout means that the lock was in use until the deadline, or during a try-acquire.
	OutcomeTimeout Outcome = "timeout"
	// OutcomeSkipped means that another run of the job is active, or has already marked the period.
	OutcomeSkipped Outcome = "skipped"
	// OutcomeUnavailable means that no primary responded.
	OutcomeUnavailable Outcome = "unavailable"
	// OutcomeCancelled means that the application cancelled the call's context.
	OutcomeCancelled Outcome = "cancelled"
	// OutcomeError means that the call failed for any other reason.
	OutcomeError Outcome = "error"
)

// IsGranted reports whether the call was granted its lock, permit or job run.
func (o Outcome) IsGranted() bool {
	return o == OutcomeReleased || o == OutcomeTransferred || o == OutcomeLost
}

// Change describes a change in the state of a client's session.
type Change string

// The possible changes.
const (
	// ChangeConnected means that the client has opened a session, or has found a primary again.
	ChangeConnected Change = "connected"
	// ChangeDisconnected means that the session has lost its connection.
	ChangeDisconnected Change = "disconnected"
	// ChangeSuspended means that the lease has run out. Guards without an [OutageGrace] are lost.
	ChangeSuspended Change = "suspended"
	// ChangeResumed means that the lease is valid again.
	ChangeResumed Change = "resumed"
	// ChangeLost means that the cluster has ended the session.
	ChangeLost Change = "lost"
	// ChangeClosed means that the application has closed the client.
	ChangeClosed Change = "closed"
)

const (
	// Maximum number of queued events. Any more are dropped while the listener is blocked.
	eventsMax = 10_000
	// Minimum interval between log lines about listener panics.
	panicInterval = time.Minute
)

// events queues the calls to a client's listener.
type events struct {
	callQueue
	lastPanic atomic.Pointer[time.Time]
	// Nil without a UseCounter.
	endCounting func()
}

func (c *Client) onChange(change Change) {
	c.changes.notify()
	if listener := c.config.Listener; listener != nil {
		c.emit(func() {
			defer c.recoverListener()
			listener.OnChange(change)
		})
	}
}

// onLinkChange reports a change unless the session has ended. It locks the mutex.
func (s *session) onLinkChange(change Change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endCause == nil {
		s.client.onChange(change)
	}
}

// onUse must only be called if the client has a listener.
func (c *Client) onUse(use Use) {
	c.emit(func() {
		defer c.recoverListener()
		c.config.Listener.OnUse(use)
	})
}

// emit queues a listener call without blocking.
func (c *Client) emit(call func()) {
	if isFirstDrop := c.events.add(call, eventsMax); isFirstDrop {
		c.warn("plumeria: the listener is too slow, so the client is dropping events (%d are queued); "+
			"move slow work out of the listener", eventsMax)
	}
}

// recoverListener must be deferred.
func (c *Client) recoverListener() {
	if value := recover(); value != nil && mayWarn(&c.events.lastPanic, panicInterval) {
		c.warn("plumeria: the listener panicked: %v\n%s", value, debug.Stack())
	}
}
