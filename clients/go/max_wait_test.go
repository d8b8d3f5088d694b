package plumeria

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

func TestASectionsErrorSaysWhetherItsWorkStarted(t *testing.T) {
	client, name := commonCluster(t).connect(t, Config{}), t.Name()
	never := func(context.Context, *Guard) error { panic("the work runs") }
	hasStarted := func(err, kind error) bool {
		t.Helper()
		expect(t, err, kind, "")
		return !errors.Is(err, ErrNotStarted)
	}
	outer := client.Do(testContext(t), name, func(context.Context, *Guard) error {
		inUse := client.Do(within(t, time.Second), name, never)
		equal(t, hasStarted(inUse, context.DeadlineExceeded), false)
		equal(t, hasStarted(inUse, ErrInUse), false)
		return fmt.Errorf("nested: %w", inUse)
	})
	equal(t, hasStarted(outer, ErrInUse), true)
	equal(t, errors.As(outer, new(*Error)), true)

	ctx, cancel := context.WithCancel(testContext(t))
	cut := client.Do(ctx, name, func(ctx context.Context, _ *Guard) error { cancel(); return ctx.Err() })
	equal(t, cut, context.Canceled)
	equal(t, hasStarted(client.DoAll(ctx, map[string]Mode{name: Shared}, never), context.Canceled), false)
	equal(t, hasStarted(client.DoClaim(ctx, "damaged", never), ErrInvalid), false)
	equal(t, hasStarted(errorOf(client.RunOnce(ctx, name, Schedule{Period: time.Hour}, nil)), context.Canceled), false)
}

func TestMaxWaitLimitsTheWaitAndNotTheWork(t *testing.T) {
	client, name := commonCluster(t).connect(t, Config{}), t.Name()
	for _, limit := range []time.Duration{0, 500 * time.Millisecond} {
		sections := []func(time.Duration, func(context.Context) error) error{
			func(limit time.Duration, work func(context.Context) error) error {
				return client.Do(context.Background(), name, func(ctx context.Context, _ *Guard) error { return work(ctx) }, MaxWait(limit))
			},
			func(limit time.Duration, work func(context.Context) error) error {
				semaphore := client.Semaphore(name, 1).WithMaxWait(limit)
				return semaphore.Do(context.Background(), func(ctx context.Context, _ *Permit) error { return work(ctx) })
			},
		}
		for _, section := range sections {
			check(t, section(deadline, func(ctx context.Context) error {
				_, hasDeadline := ctx.Deadline()
				equal(t, hasDeadline, false)
				// On a slow host, the wait can time out before the primary's first response.
				eventually(t, "a refusal", func() bool {
					err := section(limit, nil)
					expect(t, err, ErrNotStarted, "")
					return errors.Is(err, ErrInUse)
				})
				tiny := section(5, nil)
				expect(t, tiny, context.DeadlineExceeded, "MaxWait is 5 ns")
				equal(t, errors.Is(tiny, ErrInUse) != errors.Is(tiny, ErrUnavailable), true)
				return ctx.Err()
			}))
			expect(t, section(-1, nil), ErrInvalid, "MaxWait")
		}
	}
}
