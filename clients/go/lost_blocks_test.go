package plumeria

import (
	"context"
	"sync/atomic"
	"testing"
	"time"
)

// Time for which a test checks that something does not happen.
const quietTime = 200 * time.Millisecond

// outageClient can lose its lease while the server keeps its session.
type outageClient struct {
	*Client
	clock shiftedClock
	lines lines
}

func (c *cluster) connectForOutage(t *testing.T, config Config) *outageClient {
	client := new(outageClient)
	config.Lease, config.clock, config.Logf = time.Hour, client.clock.read, client.lines.logf
	client.Client = c.connect(t, config)
	return client
}

// outage returns when the lease is in force again.
func (c *outageClient) outage(t *testing.T) {
	until(t, "all answers", c.Client, func(s *session) bool { return s.link != nil && len(s.link.keepAlives) == 0 })
	c.clock.mono.Add(int64(time.Hour))
	until(t, "a renewal", c.Client, func(s *session) bool { return s.isLive })
}

// doing starts a block that returns its token.
func doing(ctx context.Context, client *Client, name string, options ...Option) *future[uint64] {
	return start(func() (token uint64, err error) {
		err = client.Do(ctx, name, func(_ context.Context, guard *Guard) error {
			token = guard.Token()
			return nil
		}, options...)
		return token, err
	})
}

func TestC11AfterAnOutageALockStaysTakenAndUnflushedUntilItsBlockEnds(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), limited(t)
	var flushes atomic.Int32
	one := c.connectForOutage(t, Config{OnRevoke: func(context.Context, *Revocation) error {
		flushes.Add(1)
		return nil
	}})
	work, stop := blocked(t, one.Client, name)
	earlier := doing(ctx, one.Client, name)
	untilLocalWaiters(t, one.Client, name, 1)
	one.outage(t)
	untilDone(t, work)
	waiters := []*future[uint64]{earlier, doing(ctx, one.Client, name), doing(ctx, c.connect(t, Config{}), name)}
	token := untilState(t, one.Client, name, 1, 1).Holders[0].Token
	eventually(t, "a warning for each block", func() bool { return one.lines.count("still runs") == 2 })
	expect(t, errorOf(doing(within(t, quietTime), one.Client, name).get()), context.DeadlineExceeded, "")
	equal(t, must(one.RunOnce(ctx, name, Schedule{Period: time.Hour}, nil))(t).Ran, false)
	for _, waiter := range waiters {
		waiter.isPendingFor(t, time.Millisecond)
	}
	equal(t, flushes.Load(), 0)
	expect(t, stop(), ErrLost, "the lease ran out")
	for _, waiter := range waiters {
		rises(t, token, must(waiter.get())(t))
	}
}

func TestC11BlocksExcludeEachOtherAcrossSessionsAndACloseEndsTheWait(t *testing.T) {
	client, name, ctx := commonCluster(t).connect(t, Config{Lease: time.Hour}), t.Name(), limited(t)
	_, stop := blocked(t, client, name)
	defer stop()
	check(t, client.loseSession(ctx))
	use(t, client, name, AlwaysCache)
	waiting := doing(ctx, client, name, Shared)
	waiting.isPendingFor(t, quietTime)
	check(t, client.Close())
	expect(t, errorOf(waiting.get()), ErrClosed, "")
}

func TestC11ABareAcquireAndANestedBlockPassOnlyAtTheirOwnLocksOfASet(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), limited(t)
	one, other := c.connectForOutage(t, Config{}), c.connect(t, Config{})
	set := map[string]Mode{name + "/bare": Exclusive, name + "/nested": Shared, name + "/kept": Exclusive}
	expect(t, one.DoAll(ctx, set, func(_ context.Context, lost *Guard) error {
		one.outage(t)
		rises(t, lost.Token(), use(t, one.Client, name+"/bare"))
		check(t, one.Do(ctx, name+"/nested", func(_ context.Context, nested *Guard) error {
			rises(t, lost.Token(), nested.Token())
			return nil
		}))
		expect(t, errorOf(other.TryAcquire(ctx, name+"/kept")), ErrInUse, "")
		return nil
	}), ErrLost, "")
	use(t, other, name+"/kept")
	for _, passed := range []string{"/bare", "/nested"} {
		one.lines.await(t, passed+`": a new acquire`)
	}
	equal(t, one.lines.count("makes the lock go back"), 2)
}

func TestC11OnlyABlockThatBeganAfterTheLossPassesAfterALease(t *testing.T) {
	client, name, ctx := commonCluster(t).connect(t, Config{Lease: time.Hour}), t.Name(), limited(t)
	_, stop := blocked(t, client, name)
	earlier := doing(ctx, client, name)
	untilLocalWaiters(t, client, name, 1)
	// The lease ends now, and the client counts a shorter one from here on.
	const lease = 3 * time.Second
	s := client.current.Load()
	s.enter()
	s.lease.length, s.lease.start.mono = lease, s.now.mono-lease
	s.mu.Unlock()
	began := time.Now()
	// On a busy machine, the short lease can end again during a block.
	token, _ := doing(ctx, client, name).get()
	rises(t, 0, token)
	equal(t, time.Since(began) >= lease, true)
	earlier.isPendingFor(t, quietTime)
	expect(t, stop(), ErrLost, "")
	token, _ = earlier.get()
	rises(t, 0, token)
}

func TestC11AForcedReleaseAndAMaximumHoldEndALostBlock(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), limited(t)
	one := c.connectForOutage(t, Config{})
	for _, end := range []func(*Guard){
		func(guard *Guard) { c.force(t, forceRelease, name, guard.Token(), 0) },
		func(guard *Guard) {
			// The timers of the maximum hold and of the time to stop fire at once, unless they were stopped.
			until(t, "the maximum hold", one.Client, func(*session) bool {
				if guard.expiry.Stop() {
					guard.expiry.Reset(0)
				}
				return guard.entry == nil
			})
		},
	} {
		expect(t, one.Do(ctx, name, func(_ context.Context, guard *Guard) error {
			one.outage(t)
			waiting := doing(ctx, one.Client, name)
			end(guard)
			rises(t, guard.Token(), must(waiting.get())(t))
			return nil
		}, MaxHold(10*time.Hour)), ErrLost, "the lease ran out")
	}
}

func TestC11CloseWaitsForALostBlockWhoseLockIsStillTaken(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	one, other := c.connectForOutage(t, Config{}), c.connect(t, Config{})
	_, stop := blocked(t, one.Client, name)
	_, stopPassed := blocked(t, one.Client, name+"/passed")
	defer stopPassed()
	entered, closes := make(chan struct{}), make(chan struct{})
	closing := start(func() (_ any, err error) {
		one.Do(context.Background(), name+"/closing", func(context.Context, *Guard) error {
			close(entered)
			<-closes
			err = one.Close()
			return nil
		})
		return nil, err
	})
	<-entered
	one.outage(t)
	use(t, one.Client, name+"/passed")
	close(closes)
	waiting := acquiring(t, other, name)
	waiting.isPendingFor(t, quietTime)
	expect(t, stop(), ErrLost, "")
	must(closing.get())(t)
	must(waiting.get())(t)
}
