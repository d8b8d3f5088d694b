package plumeria

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// MaxWait is an [Option] that limits how long a call waits for a lock, but not how long the work of [Client.Do] runs.
// On timeout, the error matches [ErrInUse] or [ErrUnavailable]. Looking up its [Error.Holder] can take up to 250 ms
// more. Zero means a try-acquire, like [Client.TryAcquire].
type MaxWait time.Duration

func (m MaxWait) apply(o options) options {
	o.maxWait = time.Duration(m)
	o.isTry = o.isTry || m == 0
	return o
}

// limitWait applies MaxWait to ctx.
func (o *options) limitWait(ctx context.Context) (context.Context, context.CancelFunc) {
	if o.maxWait == 0 {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, o.maxWait)
}

// annotateMaxWait adds MaxWait to the error of a wait that has timed out, which can happen even before its first
// request.
func (o *options) annotateMaxWait(name string, err error) error {
	own, isOwn := err.(*Error)
	if !isOwn || o.maxWait == 0 || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	named := *own
	if own.Kind == context.DeadlineExceeded && own.alsoMatches == nil {
		named.Name = name
		named.alsoMatches = ErrUnavailable
	}
	named.Reason = strings.TrimPrefix(fmt.Sprint(own.Reason, "; MaxWait is ", readable(o.maxWait)), "; ")
	return &named
}
