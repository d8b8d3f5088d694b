package plumeria

import (
	"context"
	"errors"
	"math"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// A call's search timeout is how long it searches for a primary while the client has no session (C6). If it is 0, the
// call waits for a single attempt to open a session, which is limited by the connect timeout.

// searchTimeout returns that timeout. The client calls it only if it has no session. A nil function means 0.
type searchTimeout func() time.Duration

// untilDeadline returns the search timeout for a wait: unlimited if ctx has a deadline to end it, or else the given
// fallback.
func untilDeadline(ctx context.Context, otherwise time.Duration) time.Duration {
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		return math.MaxInt64
	}
	return otherwise
}

// beginTry records when a try's grace period ends, measured from the start of the call.
func (o *options) beginTry(c *Client) {
	if o.isTry && o.grace > 0 {
		wait := o.grace
		if o.periodLeft > 0 {
			wait = min(wait, o.periodLeft)
		}
		o.tryDeadline = c.config.clock().mono + wait
	}
}

// searchTimeout returns the search timeout for an acquire. A deadline does not make a try wait longer.
func (o *options) searchTimeout(ctx context.Context, c *Client) time.Duration {
	if o.isTry {
		return o.tryDeadline - c.config.clock().mono
	}
	return untilDeadline(ctx, o.grace)
}

// session returns the current session, and opens one if there is none.
func (c *Client) session(ctx context.Context, searchTimeout searchTimeout) (*session, error) {
	if err := ctx.Err(); err != nil {
		return nil, &Error{Kind: err}
	}
	if s := c.current.Load(); s != nil {
		return s, nil
	}
	began := time.Now()
	limit := time.Duration(0)
	if searchTimeout != nil && c.config.mayOutlastConnectTimeout {
		limit = searchTimeout()
	}
	var timeout <-chan time.Time
	for {
		if s := c.current.Load(); s != nil {
			return s, nil
		}
		attempt := c.beginOpenAttempt()
		if attempt == nil {
			return nil, errClosed
		}
		select {
		case <-attempt.done:
		case <-timeout:
			return nil, c.unavailable("", nil)
		case <-ctx.Done():
			return nil, c.unavailable("", ctx.Err())
		}
		if attempt.err == nil || c.context.Err() != nil {
			continue
		}
		left := limit - time.Since(began)
		if left <= 0 || !c.isOutage(attempt.err) {
			return nil, attempt.err
		}
		if timeout == nil {
			timeout = time.After(left)
		}
	}
}

// isOutage reports whether an attempt to open a session failed only because no primary responded.
func (c *Client) isOutage(err error) bool {
	return errors.Is(err, ErrUnavailable) && !errors.Is(err, ErrLimit) && !errors.Is(err, errSmallerTokens) &&
		!c.route.anyFailedWith(wire.ErrTLS)
}

// withSession calls use with the current session, and retries with a new one if that session is lost during the call.
func withSession[T any](ctx context.Context, c *Client, searchTimeout searchTimeout,
	use func(*session) (T, error)) (T, error) {
	for {
		s, err := c.session(ctx, searchTimeout)
		if err != nil {
			var nothing T
			return nothing, err
		}
		if result, err := use(s); !errors.Is(err, errSessionGone) {
			return result, err
		}
	}
}
