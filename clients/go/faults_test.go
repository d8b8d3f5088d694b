package plumeria

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

func TestLocksPermitsAndWaitersOutlastAKilledAndAPausedPrimary(t *testing.T) {
	c, name := ownCluster(t, 3, nil), "lock"
	// With this lease, only the question to another member finds the paused primary in time. The second
	// client knows one address, and must learn the others.
	one := c.connect(t, Config{Lease: time.Hour})
	primary := c.primary(t, one)
	other := c.connect(t, Config{Lease: time.Hour, Endpoints: c.endpoints[primary : primary+1]})
	eventually(t, "the members", func() bool { return len(other.route.endpoints()) == 3 })
	guard := must(one.Acquire(limited(t), name))(t)
	permit := must(one.Semaphore(name, 1).Acquire(limited(t)))(t)
	waiting, ctx := acquiring(t, other, name), limited(t)
	waitingPermit := start(func() (*Permit, error) { return other.Semaphore(name, 1).Acquire(ctx) })
	untilState(t, one, name, 1, 1)

	c.kill(primary)
	use(t, one, "after the kill")
	check(t, c.start(primary))
	primary = c.primary(t, one)
	c.signal(primary, syscall.SIGSTOP)
	use(t, one, "after the pause")
	use(t, other, "after the pause")
	c.signal(primary, syscall.SIGCONT)

	waiting.isPendingFor(t, 50*time.Millisecond)
	waitingPermit.isPendingFor(t, time.Millisecond)
	check(t, guard.Release())
	check(t, permit.Release())
	rises(t, guard.Token(), must(waiting.get())(t).Token())
	rises(t, permit.Token(), must(waitingPermit.get())(t).Token())
}

func TestL10GuardsEndWhileTheServerIsPausedAndTheSessionResumesWithItsCache(t *testing.T) {
	c := ownCluster(t, 1, nil)
	hook, next, stop := steppedHook(t)
	defer stop()
	client := c.connect(t, Config{Lease: 2 * time.Second, OnRevoke: hook})
	cached := use(t, client, "cached")
	guard := must(client.Acquire(limited(t), "used"))(t)
	use(t, client, "flushing", NeverCache)
	flush := next()
	watch := client.WatchLock("other")
	equal(t, must(watch.Next(limited(t)))(t).Kind, EventState)

	c.signal(0, syscall.SIGSTOP)
	untilDone(t, guard.Context())
	untilDone(t, flush.ctx)
	equal(t, flush.ValidFor(), 0)
	flush.result <- nil
	equal(t, must(watch.Next(limited(t)))(t).Kind, EventSilent)
	err := errorOf(client.Acquire(within(t, 300*time.Millisecond), "cached"))
	expect(t, err, context.DeadlineExceeded, "")
	expect(t, err, ErrUnavailable, "")
	c.signal(0, syscall.SIGCONT)
	// The answer to a renewal from the pause can give a lease that is almost over (L2).
	resumed := readClocks().mono
	until(t, "a fresh lease", client, func(s *session) bool { return s.lease.start.mono > resumed })

	equal(t, use(t, client, "cached"), cached)
	expect(t, guard.Release(), ErrLost, "the lease ran out")
	// The first flush has not ended within the lease, so it does not count.
	first, second := next(), next()
	equal(t, first.Token+second.Token, flush.Token+guard.Token())
	stop()
	rises(t, guard.Token(), use(t, client, "used"))
	for must(watch.Next(limited(t)))(t).Kind != EventResumed {
	}
}

func TestAGuardEndsBeforeItsLockPassesOnAndLaterCallsUseANewSession(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var n network
	var losses atomic.Int32
	one := c.connect(t, Config{Dial: n.dial, Lease: 2 * time.Second, OnSessionLost: func() { losses.Add(1) }})
	other := c.connect(t, Config{})
	cached := use(t, one, name+"/cached", AlwaysCache)
	permit := must(one.Semaphore(name, 1).Acquire(limited(t)))(t)
	var next *Guard
	var waiting *future[*Guard]
	failure := errors.New("the write was interrupted")
	err := one.Do(limited(t), name, func(ctx context.Context, guard *Guard) error {
		waiting = acquiring(t, one, name)
		untilLocalWaiters(t, one, name, 1)
		n.reset(true)
		next = must(other.Acquire(limited(t), name))(t)
		select {
		case <-ctx.Done():
		default:
			t.Error("the lock has passed on while its context was alive")
		}
		return failure
	})
	expect(t, err, ErrLost, "the lease ran out")
	expect(t, err, failure, "")
	expect(t, errorOf(one.Inspect(within(t, 50*time.Millisecond), name)), ErrUnavailable, "the network is cut")

	n.reset(false)
	check(t, next.Release())
	rises(t, next.Token(), must(waiting.get())(t).Token())
	rises(t, cached, use(t, one, name+"/cached"))
	expect(t, permit.Err(), ErrLost, "")
	eventually(t, "the report of the loss", func() bool { return losses.Load() == 1 })
}

// shiftedClock can make time pass for a client alone.
type shiftedClock struct{ mono, wall atomic.Int64 }

func (c *shiftedClock) read() instant {
	now := readClocks()
	return instant{now.mono + time.Duration(c.mono.Load()), now.wall + time.Duration(c.wall.Load())}
}

func TestL9AGuardIsInvalidDirectlyAfterASleepOfTheMachine(t *testing.T) {
	var clock shiftedClock
	client := commonCluster(t).connect(t, Config{Lease: time.Hour, clock: clock.read})
	guard := must(client.Acquire(limited(t), t.Name()))(t)
	ctx := guard.Context()
	clock.wall.Store(int64(5 * time.Minute))
	check(t, ctx.Err())
	clock.wall.Store(int64(time.Hour))
	equal(t, ctx.Err(), context.Canceled)
	// The user has time to stop, although it never asked for a promise.
	_, err := client.Acquire(within(t, 100*time.Millisecond), t.Name())
	equal(t, err != nil, true)
	expect(t, guard.Release(), ErrLost, "")
	// The lease resumes at once, and not with the next regular keep-alive.
	rises(t, guard.Token(), use(t, client, t.Name()))
}

func TestL28AfterAStepOfTheTimeOfDayALockIsKeptForTheReportedTime(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var clock shiftedClock
	one, other := c.connect(t, Config{Lease: 4 * time.Second, clock: clock.read}), c.connect(t, Config{})
	guard := must(one.Acquire(limited(t), name))(t)
	promised := time.Now().Add(guard.ValidFor())
	clock.wall.Store(int64(time.Hour))
	expect(t, guard.Err(), ErrLost, "")
	startedAt := func(client *Client) *future[time.Time] {
		ctx := limited(t)
		return start(func() (at time.Time, err error) {
			err = client.Do(ctx, name, func(context.Context, *Guard) error {
				at = time.Now()
				return nil
			})
			return at, err
		})
	}
	for _, user := range []*future[time.Time]{startedAt(one), startedAt(other)} {
		if must(user.get())(t).Before(promised) {
			t.Error("the lock has passed on within the reported time")
		}
	}
}

func TestL2TheLeaseCountsFromTheSendingOfAKeepAlive(t *testing.T) {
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
		left = s.lease.left(s.now)
		return s.link != nil && s.link.hasServed
	})
	if left > 49*time.Minute {
		t.Fatal("the lease lasts for ", left)
	}
}

func TestL3L20ALostAnswerOpensOneSessionAndMakesOneGrant(t *testing.T) {
	c := ownCluster(t, 1, nil)
	observer := c.connect(t, Config{})
	var n network
	n.loseOnce(openCall)
	client := c.connect(t, Config{Dial: n.dial, Lease: time.Hour})
	// The answer to the call "activity" begins with the number of sessions.
	equal(t, fmt.Sprint(rawCall(t, c.endpoints[0], []byte{8})[:3]), "[8 1 2]")

	watch := observer.WatchLock("lock")
	must(watch.Next(limited(t)))(t)
	n.loseOnce(submitCall)
	guard := must(client.Acquire(limited(t), "lock"))(t)
	check(t, guard.Publish(limited(t), "end"))
	expectEvents(t, watch, EventGranted, EventPublished)
}

func TestL11L16AClientWithoutNoticesLearnsOfGrantsAndRevokes(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	n := network{filter: withoutNotices}
	deaf, other := c.connect(t, Config{Dial: n.dial, Lease: 5 * time.Second}), c.connect(t, Config{})
	use(t, deaf, name, AlwaysCache)
	guard := must(other.Acquire(limited(t), name))(t)
	permit := must(other.Semaphore(name, 1).Acquire(limited(t)))(t)
	ctx := limited(t)
	waitingPermit := start(func() (*Permit, error) { return deaf.Semaphore(name, 1).Acquire(ctx) })
	untilQueuedPermits(t, deaf, 1)
	waiting := acquiring(t, deaf, name)
	untilState(t, other, name, 1, 1)
	check(t, guard.Release())
	check(t, permit.Release())
	must(waiting.get())(t)
	must(waitingPermit.get())(t)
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
	rises(t, token, use(t, one, name))
	until(t, "", one, forget)
	use(t, other, name)
}

func TestL23AForcedLockPassesOnOnlyAfterItsUserHasStopped(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var flushed atomic.Value
	one := c.connect(t, Config{OnRevoke: func(_ context.Context, revocation *Revocation) error {
		flushed.Store(revocation.Name)
		return nil
	}})
	other := c.connect(t, Config{})
	guard := must(one.AcquireAll(limited(t), map[string]Mode{name: Exclusive, name + "/sibling": Exclusive}))(t)
	permit := must(one.Semaphore(name, 1).Acquire(limited(t)))(t)
	waiting, ctx := acquiring(t, other, name), limited(t)
	waitingPermit := start(func() (*Permit, error) { return other.Semaphore(name, 1).Acquire(ctx) })
	c.force(t, forceRelease, name, guard.Token(), 0)
	c.force(t, forcePermit, name, permit.Token(), 0)
	untilDone(t, guard.Context())
	untilDone(t, permit.Context())
	waiting.isPendingFor(t, 200*time.Millisecond)
	waitingPermit.isPendingFor(t, time.Millisecond)

	expect(t, guard.Release(), ErrLost, "by force")
	expect(t, permit.Release(), ErrLost, "by force")
	check(t, must(waiting.get())(t).Release())
	must(waitingPermit.get())(t)
	use(t, other, name+"/sibling")
	equal(t, flushed.Load() == name+"/sibling", true)
	rises(t, guard.Token(), use(t, one, name))
}

func TestL23AGrantThatWasForcedBeforeTheClientLearnedOfItIsNotUsed(t *testing.T) {
	c, a, b := commonCluster(t), t.Name()+"/a", t.Name()+"/b"
	var n network
	one, other := c.connect(t, Config{Dial: n.dial}), c.connect(t, Config{})
	blocker, ctx := must(other.Acquire(limited(t), a))(t), limited(t)
	set := start(func() (*Guard, error) { return one.AcquireAll(ctx, map[string]Mode{a: Exclusive, b: Exclusive}) })
	until(t, "a place", one, func(s *session) bool { return s.locks[b] != nil && s.locks[b].place.number != 0 })
	n.reset(true)
	check(t, blocker.Release())
	forced := untilState(t, other, b, 1, 0).Holders[0].Token
	c.force(t, forceRelease, b, forced, 1)
	// The primary would still deliver the notice of the grant.
	n.setFilter(withoutNotices)
	n.reset(false)
	rises(t, forced, must(set.get())(t).Token())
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
	expect(t, errorOf(client.Watch(t.Name()).Next(limited(t))), ErrLimit, limit)
}

// resettingSocket ends the connection in place of the next write, if resets is set.
type resettingSocket struct {
	net.Conn
	resets *atomic.Bool
}

func (s resettingSocket) Write(frames []byte) (int, error) {
	if s.resets.Swap(false) {
		s.Close()
	}
	return s.Conn.Write(frames)
}

func TestTheOutcomeOfARunAndACloseAreSentAgainAfterAReset(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), limited(t)
	var resets atomic.Bool
	client := c.connect(t, Config{Lease: time.Hour, Dial: func(ctx context.Context, kind, address string) (net.Conn, error) {
		socket, err := new(net.Dialer).DialContext(ctx, kind, address)
		return resettingSocket{socket, &resets}, err
	}})
	var token uint64
	must(client.RunOnce(ctx, name, Schedule{Period: periodMax}, func(_ context.Context, run Run) error {
		token = run.Guard.Token()
		resets.Store(true)
		return nil
	}))(t)
	c.expectOutcome(t, name, token, succeeded)

	use(t, client, name, AlwaysCache)
	resets.Store(true)
	check(t, client.Close())
	equal(t, resets.Load(), false)
	use(t, c.connect(t, Config{}), name)
}

func TestABusyServerIsAskedAgainAndALimitIsReported(t *testing.T) {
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
	expect(t, errorOf(client.Acquire(limited(t), t.Name())), ErrLimit, "full")
	use(t, client, t.Name())
}
