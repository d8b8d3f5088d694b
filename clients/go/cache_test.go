package plumeria

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"
)

func TestACachedLockNeedsNoServer(t *testing.T) {
	var n network
	client, name := commonCluster(t).connect(t, Config{Dial: n.dial, Lease: time.Hour, Caching: AdaptiveCache}), t.Name()
	token := use(t, client, name)
	n.reset(true)
	defer n.reset(false)
	equal(t, use(t, client, name), token)
	equal(t, use(t, client, name, Shared), token)
}

func TestNeverCacheGivesEachAcquisitionAHigherToken(t *testing.T) {
	client, name := commonCluster(t).connect(t, Config{Caching: NeverCache}), t.Name()
	expectIncrease(t, use(t, client, name), use(t, client, name))
	waitForLockState(t, client, name, 0, 0)
	equal(t, use(t, client, name, AlwaysCache), use(t, client, name, AlwaysCache))
}

func TestAdaptiveCachingStopsForLocksThatMoveAndStartsAgain(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	one, other := c.connect(t, Config{Caching: AdaptiveCache}), c.connect(t, Config{Caching: NeverCache})
	isCachedAfterRelease := func(name string) bool { return use(t, one, name) == use(t, one, name) }
	equal(t, isCachedAfterRelease(name+"/stays"), true)
	// The next grant of this lock has not been cached yet.
	use(t, one, name+"/stays", NeverCache)
	cached := 0
	for i := range 80 {
		moving := fmt.Sprint(name, i)
		use(t, one, moving)
		until(t, "the session", one, func(s *session) bool {
			if l := s.locks[moving]; l != nil && l.grant != nil {
				cached++
			}
			return true
		})
		use(t, other, moving)
	}
	if cached < 17 || cached > 50 {
		t.Fatalf("%d of 80 moving locks were cached", cached)
	}
	equal(t, isCachedAfterRelease(name+"/stays"), true)
	eventually(t, "a cached grant", func() bool { return isCachedAfterRelease(name + "/later") })
}

func TestTheCacheEvictsTheOldestAndTheIdleLocksButNoneInUse(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	small := c.connect(t, Config{CacheLocks: 2})
	use(t, small, name+"/used")
	used := must(small.Acquire(testContext(t), name+"/used"))(t)
	for _, suffix := range []string{"/a", "/b", "/a", "/c"} {
		use(t, small, name+suffix)
	}
	waitForLockState(t, small, name+"/b", 0, 0)
	for _, suffix := range []string{"/used", "/a", "/c"} {
		waitForLockState(t, small, name+suffix, 1, 0)
	}
	check(t, used.Release())

	brief := c.connect(t, Config{CacheIdle: 50 * time.Millisecond})
	use(t, brief, name)
	waitForLockState(t, brief, name, 0, 0)
}

func TestIdleLocksAreReleasedWhenTheClusterIsNearItsLockLimit(t *testing.T) {
	n := network{filter: func(method byte, answer []byte) []byte {
		// The is_crowded flag follows the only session (a stamp and no notices) and a spread of 0.
		if method == renewCall && answer[0] == 0 {
			_, sessionBytes := binary.Uvarint(answer[2:])
			_, stampBytes := binary.Uvarint(answer[3+sessionBytes:])
			answer[6+sessionBytes+stampBytes] = 1
		}
		return answer
	}}
	client := commonCluster(t).connect(t, Config{Dial: n.dial, Lease: 3 * time.Second, Caching: AlwaysCache})
	session := client.current.Load()
	use(t, client, t.Name())
	waitForLockState(t, client, t.Name(), 0, 0)
	equal(t, client.current.Load(), session)
}

// hookCall is a revoke hook call that is waiting for the test to supply its result.
type hookCall struct {
	*Revocation
	ctx    context.Context
	result chan error
}

// steppedHook returns a hook whose results the test controls. Once the test is over, it always succeeds.
func steppedHook(t *testing.T) (hook func(context.Context, *Revocation) error, next func() hookCall, stop func()) {
	calls := make(chan hookCall)
	stopped, stop := context.WithCancel(context.Background())
	hook = func(ctx context.Context, revocation *Revocation) error {
		call := hookCall{revocation, ctx, make(chan error)}
		select {
		case calls <- call:
		case <-stopped.Done():
		}
		select {
		case err := <-call.result:
			return err
		case <-stopped.Done():
			return nil
		}
	}
	next = func() hookCall {
		t.Helper()
		select {
		case call := <-calls:
			return call
		case <-time.After(deadline):
			t.Fatal("the hook is not called")
			return hookCall{}
		}
	}
	return hook, next, stop
}

func TestL17ALockStaysUntilItsHookHasSucceeded(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	hook, next, stop := steppedHook(t)
	defer stop()
	one, other := c.connect(t, Config{OnRevoke: hook}), c.connect(t, Config{})
	token := use(t, one, name)
	waiting := acquiring(t, other, name)
	for _, result := range []error{errors.New("the disk is full"), nil} {
		call := next()
		equal(t, fmt.Sprint(call.Name, call.Token, call.Mode, call.KeepsShared), fmt.Sprint(name, token, Exclusive, false))
		equal(t, call.ValidFor() > 0, true)
		expect(t, errorOf(one.TryAcquire(testContext(t), name)), ErrInUse, "")
		waiting.isPendingFor(t, time.Millisecond)
		call.result <- result
	}
	must(waiting.get())(t)
}

func TestAReaderMakesTheHolderFlushAndKeepTheLockShared(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	hook, next, stop := steppedHook(t)
	defer stop()
	one, other := c.connect(t, Config{OnRevoke: hook}), c.connect(t, Config{})
	token := use(t, one, name)
	local := must(one.Acquire(testContext(t), name, Shared))(t)
	waiting := acquiring(t, other, name, Shared)
	call := next()
	equal(t, call.KeepsShared, true)
	call.result <- nil
	must(waiting.get())(t)
	check(t, local.Release())
	equal(t, use(t, one, name, Shared), token)
	equal(t, waitForLockState(t, one, name, 2, 0).Holders[0].Mode, Shared)
}

func TestAHooksContextIsDoneAfterItsTimeout(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var calls atomic.Int32
	hook := func(ctx context.Context, _ *Revocation) error {
		if calls.Add(1) == 1 {
			<-ctx.Done()
			return ctx.Err()
		}
		return nil
	}
	use(t, c.connect(t, Config{OnRevoke: hook, FlushTimeout: 20 * time.Millisecond}), name)
	use(t, c.connect(t, Config{}), name)
	equal(t, calls.Load(), 2)
}

func TestCloseFlushesEachUsedLockOnceAndReportsAFailure(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var calls atomic.Int32
	client := c.connect(t, Config{OnRevoke: func(context.Context, *Revocation) error {
		calls.Add(1)
		return nil
	}})
	for i := range 2 * concurrentFlushesMax {
		use(t, client, fmt.Sprint(name, i))
	}
	must(client.Acquire(testContext(t), name+"/used"))(t)
	check(t, client.Close())
	equal(t, calls.Load(), 2*concurrentFlushesMax+1)

	failure := errors.New("the disk is full")
	client = c.connect(t, Config{Lease: 2 * time.Second, FlushTimeout: time.Second,
		OnRevoke: func(context.Context, *Revocation) error { return failure }})
	use(t, client, name)
	expect(t, client.Close(), failure, "the revoke hook did not succeed")
}
