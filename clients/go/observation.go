package plumeria

import (
	"context"
	"errors"
	"time"
)

// observation tracks one call for the listener, until its acquisition ends. Once the call is granted, the session's
// mutex guards it.
type observation struct {
	kind  UseKind
	names []string
	// Monotonic times of the call and of the grant.
	calledAt, grantedAt time.Duration
	isGranted           bool
}

// observeWait wraps [withSession] for an acquire that was not served from the cache. It sets o.observation first.
func observeWait[T any](ctx context.Context, c *Client, o *options, kind UseKind, names []string,
	searchTimeout searchTimeout, use func(*session) (T, error)) (result T, err error) {
	acquire := func() (T, error) {
		result, err := withSession(ctx, c, searchTimeout, use)
		return result, o.annotateMaxWait(names[0], err)
	}
	if o.isCancellation {
		return acquire()
	}
	defer time.AfterFunc(longWait, func() { c.warnOfLongWait(kind, names) }).Stop()
	if c.config.Listener == nil {
		return acquire()
	}
	own := &observation{kind: kind, names: names, calledAt: c.config.clock().mono}
	o.observation = own
	defer c.countWait(own)()
	end := c.beginSpan(ctx, names[0], kind)
	// This is the error that is reported if one of ctx's methods panics.
	err = errInterrupted
	defer func() {
		failure := err
		if !own.isGranted {
			outcome := outcomeOfFailure(kind, err)
			if own.reportFailure(c, outcome); outcome == OutcomeSkipped {
				failure = nil
			}
		}
		if end != nil {
			defer c.recoverListener()
			end(failure)
		}
	}()
	return acquire()
}

// countWait registers a waiting call, and returns a function that unregisters it.
func (c *Client) countWait(o *observation) func() {
	c.lineage.mu.Lock()
	defer c.lineage.mu.Unlock()
	entry := c.lineage.waits.PushBack(o)
	return func() {
		c.lineage.mu.Lock()
		defer c.lineage.mu.Unlock()
		c.lineage.waits.Remove(entry)
	}
}

// currentUses is the function passed to [UseCounter.BeginCounting].
func (c *Client) currentUses() (uses []CurrentUse) {
	c.events.drain()
	c.lineage.mu.Lock()
	defer c.lineage.mu.Unlock()
	add := func(o *observation, isGranted bool) {
		for i := 0; o != nil && o.isGranted == isGranted && i < len(o.names); i++ {
			uses = append(uses, CurrentUse{o.names[i], o.kind, isGranted})
		}
	}
	for o := range valuesOf[*observation](&c.lineage.waits) {
		add(o, false)
	}
	if s := c.current.Load(); s != nil {
		for h := range valuesOf[*hold](&s.holds) {
			add(h.observation, true)
		}
	}
	return uses
}

// beginSpan may return nil.
func (c *Client) beginSpan(ctx context.Context, name string, kind UseKind) (end func(error)) {
	if tracer, traces := c.config.Listener.(WaitTracer); traces {
		defer c.recoverListener()
		end = tracer.BeginWait(ctx, name, kind)
	}
	return end
}

// outcomeOfFailure classifies the error from a call that was not granted. err is nil for a job whose period is already
// marked.
func outcomeOfFailure(kind UseKind, err error) Outcome {
	switch {
	case kind == KindRun && (err == nil || errors.Is(err, ErrInUse) && !errors.Is(err, context.DeadlineExceeded)):
		return OutcomeSkipped
	case errors.Is(err, context.Canceled):
		return OutcomeCancelled
	case errors.Is(err, ErrLimit):
		return OutcomeError
	case errors.Is(err, ErrUnavailable):
		return OutcomeUnavailable
	case errors.Is(err, ErrInUse) || errors.Is(err, context.DeadlineExceeded):
		return OutcomeTimeout
	}
	return OutcomeError
}

func (o *observation) reportFailure(c *Client, outcome Outcome) {
	o.report(c, outcome, c.config.clock().mono-o.calledAt, 0)
}

func (o *observation) report(c *Client, outcome Outcome, wait, hold time.Duration) {
	for _, name := range o.names {
		c.onUse(Use{Name: name, Kind: o.kind, Outcome: outcome, Wait: wait, Hold: hold})
	}
}

// reportEnd tells the listener how a hold ended. The hold must be invalid, and must have an observation.
func (h *hold) reportEnd() {
	o := h.observation
	outcome := OutcomeLost
	switch h.observation = nil; h.err {
	case errReleased:
		outcome = OutcomeReleased
	case errTransferred:
		outcome = OutcomeTransferred
	}
	o.report(h.session.client, outcome, o.grantedAt-o.calledAt, h.session.now.mono-o.grantedAt)
}

// reportUnstartedJob handles a job that acquired its lock but never ran, and reports it as a call that was not granted.
// It locks the mutex.
func (h *hold) reportUnstartedJob(err error) {
	h.session.mu.Lock()
	defer h.session.mu.Unlock()
	if o := h.observation; o != nil {
		h.observation = nil
		o.reportFailure(h.session.client, outcomeOfFailure(KindRun, err))
	}
}
