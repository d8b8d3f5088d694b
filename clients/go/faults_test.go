package plumeria

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

func TestL10GuardsEndWhileTheServerIsPausedAndTheSessionResumesWithItsCache(t *testing.T) {
	c := ownCluster(t, 1, nil)
	hook, next, stop := steppedHook(t)
	defer stop()
	client := c.connect(t, Config{Lease: 2 * time.Second, OnRevoke: hook})
	cached := use(t, client, "cached")
	guard := must(client.Acquire(testContext(t), "used"))(t)
	use(t, client, "flushing", NeverCache)
	flush := next()
	watch := client.WatchLock("other")
	equal(t, must(watch.Next(testContext(t)))(t).Kind, EventState)

	c.signal(0, syscall.SIGSTOP)
	waitUntilDone(t, guard.Context())
	waitUntilDone(t, flush.ctx)
	equal(t, flush.ValidFor(), 0)
	flush.result <- nil
	equal(t, must(watch.Next(testContext(t)))(t).Kind, EventSilent)
	err := errorOf(client.Acquire(within(t, 300*time.Millisecond), "cached"))
	expect(t, err, context.DeadlineExceeded, "")
	expect(t, err, ErrUnavailable, "")
	c.signal(0, syscall.SIGCONT)
	// The response to a renewal sent during the pause can yield a lease that has almost expired (L2).
	resumed := readClocks().mono
	until(t, "a fresh lease", client, func(s *session) bool { return s.lease.start.mono > resumed })

	equal(t, use(t, client, "cached"), cached)
	expect(t, guard.Release(), ErrLost, "its lease expired")
	// The first flush did not finish within the lease, so it does not count.
	first, second := next(), next()
	equal(t, first.Token+second.Token, flush.Token+guard.Token())
	stop()
	expectIncrease(t, guard.Token(), use(t, client, "used"))
	for must(watch.Next(testContext(t)))(t).Kind != EventResumed {
	}
}

// shiftedClock lets a test advance time for just one client.
type shiftedClock struct{ mono, wall atomic.Int64 }

func (c *shiftedClock) read() instant {
	now := readClocks()
	return instant{now.mono + time.Duration(c.mono.Load()), now.wall + time.Duration(c.wall.Load())}
}

func TestL9AGuardIsInvalidImmediatelyAfterTheMachineWakesFromSleep(t *testing.T) {
	var clock shiftedClock
	client := commonCluster(t).connect(t, Config{Lease: time.Hour, clock: clock.read})
	guard := must(client.Acquire(testContext(t), t.Name()))(t)
	ctx := guard.Context()
	clock.wall.Store(int64(5 * time.Minute))
	check(t, ctx.Err())
	clock.wall.Store(int64(time.Hour))
	equal(t, ctx.Err(), context.Canceled)
	// The user has time to stop, although it never asked for a guarantee.
	_, err := client.Acquire(within(t, 100*time.Millisecond), t.Name())
	equal(t, err != nil, true)
	expect(t, guard.Release(), ErrLost, "")
	// The lease resumes immediately, without waiting for the next regular keep-alive.
	expectIncrease(t, guard.Token(), use(t, client, t.Name()))
}

func TestL28AfterAWallClockStepALockIsKeptForTheReportedTime(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var clock shiftedClock
	one, other := c.connect(t, Config{Lease: 4 * time.Second, clock: clock.read}), c.connect(t, Config{})
	guard := must(one.Acquire(testContext(t), name))(t)
	guaranteed := time.Now().Add(guard.ValidFor())
	clock.wall.Store(int64(time.Hour))
	expect(t, guard.Err(), ErrLost, "")
	startedAt := func(client *Client) *future[time.Time] {
		ctx := testContext(t)
		return start(func() (at time.Time, err error) {
			err = client.Do(ctx, name, func(context.Context, *Guard) error {
				at = time.Now()
				return nil
			})
			return at, err
		})
	}
	for _, user := range []*future[time.Time]{startedAt(one), startedAt(other)} {
		if must(user.get())(t).Before(guaranteed) {
			t.Error("the lock has passed on within the reported time")
		}
	}
}

func TestL2TheLeaseStartsWhenTheKeepAliveIsSent(t *testing.T) {
	var clock shiftedClock
	var isLate atomic.Bool
	n := network{filter: func(method byte, answer []byte) []byte {
		if method == renewCall && isLate.CompareAndSwap(false, true) {
			clock.mono.Add(int64(5 * time.Minute))
			clock.wall.Add(int64(5 * time.Minute))
		}
		return answer
	}}
	client := commonCluster(t).connect(t, Config{Lease: time.Hour, Dial: n.dial, clock: clock.read})
	var left time.Duration
	until(t, "a renewal", client, func(s *session) bool {
		left = s.lease.remaining(s.now)
		return s.link != nil && s.link.hasServed
	})
	if left > 49*time.Minute {
		t.Fatal("the lease lasts for ", left)
	}
}

func TestL12ARevokedGrantThatTheClientDoesNotKnowIsReleased(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	one, other := c.connect(t, Config{Lease: time.Hour, Caching: AlwaysCache}), c.connect(t, Config{})
	forget := func(s *session) bool {
		s.cache.remove(s.locks[name])
		delete(s.locks, name)
		return true
	}
	token := use(t, one, name)
	until(t, "", one, forget)
	expectIncrease(t, token, use(t, one, name))
	until(t, "", one, forget)
	use(t, other, name)
}

func TestAFullClusterRefusesASessionWithALimit(t *testing.T) {
	t.Parallel()
	for text, isLimit := range map[string]bool{"at most 9 sessions": true, "this member is overloaded": false} {
		var c Client
		c.route.onFailure("backup:1", &wire.Refusal{Kind: wire.RefusedNotPrimary})
		c.route.onFailure("primary:1", &wire.Refusal{Kind: wire.RefusedBusy, Text: text})
		expect(t, c.unavailable("", context.DeadlineExceeded), ErrUnavailable, text)
		expect(t, c.unavailable("", context.DeadlineExceeded), context.DeadlineExceeded, "")
		equal(t, errors.Is(c.unavailable("", nil), ErrLimit), isLimit)
	}
}

func TestAWatchThatFindsNoRoomReportsTheLimit(t *testing.T) {
	const readLocksCall, limit = 15, "the primary is limited to 9 watches of 3 prefixes"
	n := network{filter: func(method byte, answer []byte) []byte {
		if method == readLocksCall {
			// Err(Busy(limit))
			return append([]byte{1, 2, byte(len(limit))}, limit...)
		}
		return answer
	}}
	client := commonCluster(t).connect(t, Config{Dial: n.dial})
	expect(t, errorOf(client.Watch(t.Name()).Next(testContext(t))), ErrLimit, limit)
}

func TestACallToABusyServerIsRetriedAndALimitIsReported(t *testing.T) {
	// Err(Busy("")), and then Ok([LimitReached("full")]).
	answers := make(chan []byte, 2)
	answers <- []byte{1, 2, 0}
	answers <- append([]byte{0, 1, 10, 4}, "full"...)
	n := network{filter: func(method byte, answer []byte) []byte {
		if method == submitCall && len(answers) > 0 {
			return <-answers
		}
		return answer
	}}
	client := commonCluster(t).connect(t, Config{Dial: n.dial})
	expect(t, errorOf(client.Acquire(testContext(t), t.Name())), ErrLimit, "full")
	use(t, client, t.Name())
}
