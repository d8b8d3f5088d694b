package plumeria

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// injector injects failures into application code, and counts them.
type injector struct {
	t     *testing.T
	count atomic.Int64
	// Guards and permits whose work has begun.
	holds sync.Map
}

const failureKinds = 5

var errInjected = errors.New("injected")

// fail panics, exits the goroutine, or cancels and returns an error.
func (i *injector) fail(kind int, cancel func()) error {
	i.count.Add(1)
	switch kind {
	case 0:
		panic(errInjected)
	case 1:
		runtime.Goexit()
	case 2:
		// This allocation panics, because it exceeds the address space.
		runtime.KeepAlive(make([]int64, int(^uint(0)>>kind)))
	case 3:
		return syscall.EMFILE
	}
	cancel()
	return context.Canceled
}

// failingContext injects a failure into one of its method calls.
type failingContext struct {
	context.Context
	callsLeft atomic.Int32
	fail      func()
}

func (c *failingContext) onCall() {
	if c.callsLeft.Add(-1) == 0 {
		c.fail()
	}
}

func (c *failingContext) Done() <-chan struct{} { c.onCall(); return c.Context.Done() }
func (c *failingContext) Err() error            { c.onCall(); return c.Context.Err() }
func (c *failingContext) Value(key any) any     { c.onCall(); return c.Context.Value(key) }

// step makes one random call whose context or work fails. It may exit the goroutine.
func (i *injector) step(parent context.Context, random *rand.Rand, client *Client) {
	defer func() {
		if cause := recover(); cause != nil && cause != errInjected && !strings.Contains(fmt.Sprint(cause), "makeslice") {
			i.t.Error(cause)
		}
	}()
	inner, cancel := context.WithCancel(parent)
	defer cancel()
	inContext, inWork := []int{0, 1, 2, 4}[random.IntN(4)], random.IntN(failureKinds)
	ctx := &failingContext{Context: inner, fail: func() { i.fail(inContext, cancel) }}
	ctx.callsLeft.Store(random.Int32N(16))
	work := func(h *hold) error {
		i.holds.Store(h, nil)
		return i.fail(inWork, cancel)
	}
	section := func(_ context.Context, guard *Guard) error { return work(guard.hold) }
	name, mode, caching := fmt.Sprint(random.IntN(64)), Mode(random.IntN(2)), Caching(1+random.IntN(4))
	switch random.IntN(8) {
	case 0:
		client.Semaphore(name, 1).Do(ctx, func(_ context.Context, permit *Permit) error { return work(permit.hold) })
	case 1:
		client.DoAll(ctx, map[string]Mode{name: mode, name + "/second": Exclusive}, section)
	case 2:
		client.RunOnce(ctx, name, Schedule{Period: time.Hour, RetryAfterFailure: true},
			func(_ context.Context, run Run) error { return work(run.Guard.hold) })
	case 3:
		if guard, err := client.Acquire(ctx, name, mode, caching); err == nil {
			defer guard.Release()
			work(guard.hold)
		}
	case 4:
		client.Do(ctx, "outer/"+name, func(ctx context.Context, _ *Guard) error { return client.Do(ctx, name, section) })
	default:
		client.Do(ctx, name, section, mode, caching)
	}
}

// This test is not parallel, because its load would delay responses in other tests.
func TestC12SeededPanicsExitsAndCancellationsLeaveNoLockAndNoValidGuard(t *testing.T) {
	failures := shortOrLong[int64](1000, 10_000)
	c, ctx, i := must(newCluster(1, nil))(t), within(t, 5*deadline), &injector{t: t}
	t.Cleanup(c.stop)
	var n network
	var hooks, dials atomic.Int32
	client := c.connect(t, Config{
		Lease: time.Hour,
		OnRevoke: func(context.Context, *Revocation) error {
			if call := int(hooks.Add(1)); call%31 == 0 {
				return i.fail(call%failureKinds, func() {})
			}
			return nil
		},
		Dial: func(ctx context.Context, kind, address string) (net.Conn, error) {
			if call := int(dials.Add(1)); call%2 == 1 {
				return nil, i.fail(call%4, nil)
			}
			return n.dial(ctx, kind, address)
		},
		Logf:          func(string, ...any) { runtime.Goexit() },
		OnSessionLost: runtime.Goexit,
	})
	var workers sync.WaitGroup
	for seed := range uint64(64) {
		random := rand.New(rand.NewPCG(seed, 0))
		workers.Go(func() {
			for i.count.Load() < failures && ctx.Err() == nil {
				start(func() (any, error) {
					i.step(ctx, random, client)
					return nil, nil
				}).get()
			}
		})
	}
	eventually(t, "progress", func() bool { return i.count.Load() > failures/10 })
	check(t, client.loseSession(ctx))
	eventually(t, "progress", func() bool { return i.count.Load() > failures/5 })
	n.reset(false)
	workers.Wait()
	check(t, ctx.Err())

	i.holds.Range(func(h, _ any) bool {
		equal(t, h.(*hold).ValidFor(), 0)
		return true
	})
	use(t, client, "afterwards")
	until(t, "no user and no lock", client, func(s *session) bool {
		s.evict(&s.cache.explicit, 0)
		s.settle()
		return s.holds.Len()+s.waitingCount+len(s.locks)+len(s.permits.all)+
			len(s.staleSections)+len(s.yieldingLocks) == 0
	})
	watch := c.connect(t, Config{}).Watch("")
	expectEvents(t, watch, EventState)
	equal(t, len(watch.Locks()), 0)
	eventually(t, "an empty log", func() bool {
		client.log.mu.Lock()
		defer client.log.mu.Unlock()
		return !client.log.isRunning
	})
}

func TestC12ALockLossCallsNoMethodOfTheApplicationsContext(t *testing.T) {
	client := commonCluster(t).connectForOutage(t, Config{})
	ctx := &failingContext{Context: testContext(t),
		fail: func() { t.Error("the client calls the program with its mutex") }}
	expect(t, client.Do(ctx, t.Name(), func(context.Context, *Guard) error {
		ctx.callsLeft.Store(1)
		client.outage(t)
		ctx.callsLeft.Store(0)
		return nil
	}), ErrLost, "")
}
