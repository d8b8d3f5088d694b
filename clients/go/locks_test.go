package plumeria

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"
)

func TestALockPassesToTheWaiterWithAGreaterToken(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	one, other := c.connect(t, Config{Name: "one"}), c.connect(t, Config{Name: "other"})
	first := must(one.Acquire(testContext(t), name))(t)
	waiting := acquiring(t, other, name)
	state := waitForLockState(t, one, name, 1, 1)
	equal(t, fmt.Sprint(state.Holders[0].Client, state.Holders[0].Token, state.Waiters[0].Client),
		fmt.Sprint("one", first.Token(), "other"))
	waiting.isPendingFor(t, 50*time.Millisecond)
	check(t, first.Context().Err())

	check(t, first.Release())
	expectIncrease(t, first.Token(), must(waiting.get())(t).Token())
	equal(t, first.Context().Err(), context.Canceled)
	expect(t, first.Err(), ErrReleased, "")
	equal(t, first.ValidFor(), 0)
	check(t, first.Release())
}

func TestL12AWaiterThatGivesUpLeavesTheQueue(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	one, other := c.connect(t, Config{}), c.connect(t, Config{})
	guard := must(one.Acquire(testContext(t), name))(t)
	ctx, cancel := context.WithCancel(testContext(t))
	waiting := start(func() (*Guard, error) { return other.Acquire(ctx, name) })
	waitForLockState(t, one, name, 1, 1)
	cancel()
	expect(t, errorOf(waiting.get()), context.Canceled, name)
	waitForLockState(t, one, name, 1, 0)
	expect(t, errorOf(other.Acquire(within(t, 50*time.Millisecond), name)), context.DeadlineExceeded, "")
	expect(t, errorOf(other.Acquire(ctx, name+"/free")), context.Canceled, "")
	check(t, guard.Release())
	waitForLockState(t, one, name, 0, 0)
	until(t, "an empty table", other, func(s *session) bool { return len(s.locks) == 0 })
}

func TestL14AfterARevokeOnlySomeEarlierLocalWaitersAreServed(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	// The clocks are frozen, so only the number of waiters limits the turn.
	now := readClocks()
	one := c.connect(t, Config{Lease: time.Hour, Caching: AdaptiveCache, clock: func() instant { return now }})
	other := c.connect(t, Config{})
	guard := must(one.Acquire(testContext(t), name))(t)
	var waiters []*future[uint64]
	for i := 1; i <= 20; i++ {
		waiters = append(waiters, start(func() (token uint64, err error) {
			err = one.Do(context.Background(), name, func(_ context.Context, g *Guard) error {
				token = g.Token()
				return nil
			})
			return token, err
		}))
		waitForLocalWaiters(t, one, name, i)
	}
	remote := acquiring(t, other, name)
	until(t, "the revoke", one, func(s *session) bool { return s.locks[name].grant.demand == demandRelease })
	check(t, guard.Release())
	between := must(remote.get())(t)
	check(t, between.Release())
	for i, waiter := range waiters {
		if token := must(waiter.get())(t); i < yieldStartsMax {
			equal(t, token, guard.Token())
		} else {
			expectIncrease(t, between.Token(), token)
		}
	}
}

func TestL19ASetHoldsNothingWhileItWaits(t *testing.T) {
	c, a, b := commonCluster(t), t.Name()+"/a", t.Name()+"/b"
	one, other := c.connect(t, Config{}), c.connect(t, Config{})
	blocker := must(other.Acquire(testContext(t), b))(t)
	use(t, one, a, AlwaysCache)
	ctx, cancel := context.WithCancel(testContext(t))
	acquireSet := func(ctx context.Context) *future[*Guard] {
		set := start(func() (*Guard, error) { return one.AcquireAll(ctx, map[string]Mode{b: Exclusive, a: Shared}) })
		waitForLockState(t, one, a, 0, 1)
		return set
	}
	set := acquireSet(ctx)
	cancel()
	expect(t, errorOf(set.get()), context.Canceled, "")
	waitForLockState(t, one, a, 0, 0)

	set = acquireSet(testContext(t))
	check(t, blocker.Release())
	guard := must(set.get())(t)
	for name, mode := range map[string]Mode{a: Shared, b: Exclusive} {
		holder := waitForLockState(t, one, name, 1, 0).Holders[0]
		equal(t, fmt.Sprint(holder.Mode, holder.Token), fmt.Sprint(mode, guard.Token()))
	}
	expect(t, guard.Publish(testContext(t), "x"), ErrInvalid, "cannot publish")
	check(t, guard.Release())
	use(t, other, a)
	use(t, other, b)
}

func TestDoReleasesTheLockAfterAnErrorOrPanic(t *testing.T) {
	client, name, failure := commonCluster(t).connect(t, Config{}), t.Name(), errors.New("failure")
	equal(t, client.Do(testContext(t), name, func(context.Context, *Guard) error { return failure }), failure)
	func() {
		defer func() { equal(t, recover() == failure, true) }()
		client.Do(testContext(t), name, func(context.Context, *Guard) error { panic(failure) })
	}()
	must(client.TryAcquire(testContext(t), name))(t)
}

func TestMoreAcquiresThanTheRequestWindowSucceed(t *testing.T) {
	var n network
	client, ctx := ownCluster(t, 1, nil).connect(t, Config{Dial: n.dial}), testContext(t)
	n.reset(true)
	var all []*future[*Guard]
	for i := range 4200 {
		name := fmt.Sprint(t.Name(), i)
		all = append(all, start(func() (*Guard, error) { return client.Acquire(ctx, name) }))
	}
	n.reset(false)
	for _, one := range all {
		must(one.get())(t)
	}
}

func TestInvalidArgumentsAreRejectedWithTheCause(t *testing.T) {
	client, ctx := commonCluster(t).connect(t, Config{}), testContext(t)
	for name, cause := range map[string]string{
		"": "empty", strings.Repeat("é", 128): "not 256", "a\nb": "control", "a\u0085": "control",
		"\xff": "valid UTF-8",
	} {
		expect(t, errorOf(client.Acquire(ctx, name)), ErrInvalid, cause)
		expect(t, errorOf(client.AcquireAll(ctx, map[string]Mode{"a": Shared, name: Shared})), ErrInvalid, cause)
		expect(t, errorOf(client.Inspect(ctx, name)), ErrInvalid, cause)
		expect(t, errorOf(client.WatchLock(name).Next(ctx)), ErrInvalid, cause)
		expect(t, errorOf(client.Semaphore(name, 1).Acquire(ctx)), ErrInvalid, cause)
	}
	expect(t, errorOf(client.Watch(strings.Repeat("x", 256)).Next(ctx)), ErrInvalid, "the prefix must be at most 255")
	set := map[string]Mode{}
	expect(t, errorOf(client.AcquireAll(ctx, set)), ErrInvalid, "1 to 64 locks")
	for i := range 64 {
		set[fmt.Sprint(t.Name(), "ö", i)] = Shared
	}
	must(client.AcquireAll(ctx, set))(t)
	set["65"] = Shared
	expect(t, errorOf(client.AcquireAll(ctx, set)), ErrInvalid, "not 65")
	expect(t, errorOf(client.Acquire(ctx, "a", Mode(2))), ErrInvalid, "Mode")
	expect(t, errorOf(client.Acquire(ctx, "a", Caching(9))), ErrInvalid, "Caching")
	guard := must(client.Acquire(ctx, t.Name()+strings.Repeat("x", 255-len(t.Name()))))(t)
	expect(t, guard.Publish(ctx, strings.Repeat("x", 1025)), ErrInvalid, "1025")
	expect(t, guard.Publish(ctx, "\xff"), ErrInvalid, "UTF-8")
	check(t, guard.Publish(ctx, strings.Repeat("x", 1024)))
}

func TestCloseEndsGuardsAndWaitsAndFreesTheLocks(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	one, other := c.connect(t, Config{Lease: time.Hour}), c.connect(t, Config{})
	use(t, one, name+"/cached", AlwaysCache)
	guard := must(one.Acquire(testContext(t), name))(t)
	permit := must(one.Semaphore(name, 1).Acquire(testContext(t)))(t)
	waiting := acquiring(t, one, name)
	waitForLocalWaiters(t, one, name, 1)
	check(t, one.Close())
	check(t, one.Close())

	expect(t, errorOf(waiting.get()), ErrClosed, "")
	expect(t, guard.Release(), ErrLost, "closed")
	expect(t, permit.Release(), ErrClosed, "")
	expect(t, errorOf(one.Acquire(testContext(t), name)), ErrClosed, "")
	expect(t, errorOf(one.Watch("").Next(testContext(t))), ErrClosed, "")
	use(t, other, name)
	use(t, other, name+"/cached")
	must(other.Semaphore(name, 1).TryAcquire(testContext(t)))(t)
}

func TestADroppedGuardOrPermitStaysHeldWithAWarning(t *testing.T) {
	var log lines
	client, name := commonCluster(t).connect(t, Config{Lease: time.Hour, Logf: log.logf}), t.Name()
	defer must(client.Acquire(testContext(t), name+"/deferred"))(t).Release()
	released := must(client.Acquire(testContext(t), name+"/released"))(t)
	until(t, "the cleanup", client, func(*session) bool { return released.handle == nil })
	// The application may set a finalizer of its own.
	runtime.SetFinalizer(released, func(*Guard) {})
	check(t, released.Release())
	must(client.Acquire(testContext(t), name+"/lock"))(t)
	must(client.Semaphore(name+"/permit", 1).Acquire(testContext(t)))(t)
	warnings := func(text string) int {
		time.Sleep(50 * time.Millisecond)
		runtime.GC()
		return log.count(`the lock "` + name + text)
	}
	eventually(t, "the warnings", func() bool { return warnings("/lock")+warnings("/permit") == 2 })
	equal(t, warnings(""), 2)
	waitForLockState(t, client, name+"/lock", 1, 0)
}
