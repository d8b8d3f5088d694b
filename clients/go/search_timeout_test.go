package plumeria

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Stands in for the default connect timeout.
const shortConnectTimeout = 300 * time.Millisecond

func TestC6ACallWithoutASessionSearchesForAsLongAsTheCallerAllows(t *testing.T) {
	c, name, ctx, endless := commonCluster(t), t.Name(), testContext(t), context.Background()
	var n network
	config := Config{
		Endpoints: c.endpoints, Dial: n.dial, ConnectTimeout: shortConnectTimeout, mayOutlastConnectTimeout: true,
	}
	client := c.connect(t, config)
	ticket := must(must(client.Acquire(ctx, name+"/claim"))(t).Transfer(time.Hour))(t)
	check(t, client.loseSession(ctx))
	n.reset(true)
	longCalls := []*future[any]{
		startCall(func() error { return errorOf(client.Acquire(ctx, name+"/deadline")) }),
		startCall(func() error { return errorOf(client.Acquire(endless, name+"/grace", longGrace)) }),
		startCall(func() error { return errorOf(client.Semaphore(name, 1).WithOutageGrace(time.Hour).TryAcquire(endless)) }),
		startCall(func() error { return errorOf(client.Claim(endless, ticket)) }),
		startCall(func() error {
			second, err := Connect(ctx, config)
			if err == nil {
				second.Close()
			}
			return err
		}),
	}
	expect(t, errorOf(client.Acquire(endless, name)), ErrUnavailable, "")
	expect(t, errorOf(client.TryAcquire(ctx, name)), ErrUnavailable, "")
	began := time.Now()
	expect(t, errorOf(client.Acquire(endless, name, OutageGrace(time.Second))), ErrUnavailable, "")
	equal(t, time.Since(began) >= time.Second, true)
	expect(t, errorOf(client.Acquire(within(t, time.Millisecond), name, longGrace)), context.DeadlineExceeded, "")
	explicit := config
	explicit.mayOutlastConnectTimeout = false
	expect(t, errorOf(Connect(ctx, explicit)), ErrUnavailable, "")
	check(t, ctx.Err())
	n.reset(false)
	for _, call := range longCalls {
		must(call.get())(t)
	}
}

func TestC6OnlyAnOutageProlongsASearch(t *testing.T) {
	t.Parallel()
	for cause, isOutage := range map[error]bool{
		errSilent: true, wire.ErrTLS: false, &wire.Refusal{Kind: wire.RefusedBusy, Text: "at most 9 sessions"}: false,
	} {
		var c Client
		c.route.onFailure("one:1", errSilent)
		c.route.onFailure("other:1", cause)
		equal(t, c.isOutage(c.unavailable("", nil)), isOutage)
	}
}

func TestC6ATryWithAGracePeriodWaitsForAResponseUntilItExpires(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	// A try without a grace period gives up after quietTime.
	one, other := c.connectPartitionable(t, Config{extraTimeout: quietTime - answerWait}), c.connect(t, Config{})
	must(other.Acquire(ctx, name+"/taken"))(t)
	one.suspend(t)
	free := startCall(func() error { return errorOf(one.TryAcquire(ctx, name, longGrace)) })
	taken := startCall(func() error { return errorOf(one.TryAcquire(ctx, name+"/taken", longGrace)) })
	permit := startCall(func() error { return errorOf(one.Semaphore(name, 1).WithOutageGrace(time.Hour).TryAcquire(ctx)) })
	began := time.Now()
	expect(t, errorOf(one.TryAcquire(ctx, name+"/brief", OutageGrace(time.Second))), ErrUnavailable, "")
	equal(t, time.Since(began) >= time.Second, true)
	until(t, "", one.Client, func(s *session) bool { s.config.extraTimeout = deadline; return true })
	one.reconnect()
	must(free.get())(t)
	must(permit.get())(t)
	expect(t, errorOf(taken.get()), ErrInUse, "")
}

func TestC6AJobRetriesReportingSuccessUntilItsGuardIsLost(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	one := c.connectPartitionable(t, Config{})
	stored := openJob(ctx, t, one.Client, name, longGrace, false)
	marked, unmarked := openJob(ctx, t, one.Client, name+"/1", 0, false), openJob(ctx, t, one.Client, name+"/2", 0, true)
	one.cut(t)
	for _, job := range []*openWork{stored, marked, unmarked} {
		// Reporting the outcome uses its own context.
		ofWork := job.cancels[0]
		job.end(nil)
		until(t, "the report", one.Client, func(*session) bool { return len(job.cancels) == 1 && job.cancels[0] != ofWork })
	}
	one.suspend(t)
	must(marked.call.get())(t)
	expect(t, errorOf(unmarked.call.get()), ErrLost, "its lease expired")
	one.reconnect()
	must(stored.call.get())(t)
	c.expectOutcome(t, name, stored.token, succeeded)
}

func TestASessionThatOpensLateHasAFreshLease(t *testing.T) {
	var clock shiftedClock
	var renewals atomic.Int32
	n := network{filter: func(method byte, answer []byte) []byte {
		if method == openCall {
			clock.mono.Add(int64(50 * time.Minute))
		} else if method == renewCall {
			renewals.Add(1)
		}
		return answer
	}}
	client := commonCluster(t).connect(t, Config{Lease: time.Hour, Dial: n.dial, clock: clock.read})
	equal(t, renewals.Load() >= 1, true)
	until(t, "", client, func(s *session) bool {
		equal(t, s.lease.remaining(s.now) > 50*time.Minute, true)
		return true
	})
}

func TestL9AForwardStepCountsAsElapsedTimeAndABackwardStepDoesNotUndoIt(t *testing.T) {
	t.Parallel()
	l := lease{length: 10 * time.Second}
	for _, reading := range []struct{ mono, wall, left time.Duration }{
		{1, 1, 8}, {1, -100, 8}, {2, 6, 3}, {3, 3, 2}, {3, 9, 0}, {3, 3, 0},
	} {
		equal(t, l.remaining(instant{reading.mono * time.Second, reading.wall * time.Second}), reading.left*time.Second)
	}
}

func TestL9AGuardSurvivesAWallClockStepAndItsLeaseIsRenewedEarly(t *testing.T) {
	var clock shiftedClock
	client := commonCluster(t).connect(t, Config{Lease: time.Hour, clock: clock.read})
	guard := must(client.Acquire(testContext(t), t.Name()))(t)
	for range 2 {
		clock.wall.Add(int64(45 * time.Minute))
		eventually(t, "a renewal", func() bool { return guard.ValidFor() > 50*time.Minute })
	}
	check(t, guard.Release())
}
