package plumeria

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// lines collects a client's log output.
type lines struct {
	mu   sync.Mutex
	text string
}

func (l *lines) logf(format string, arguments ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text += fmt.Sprintf(format, arguments...) + "\n"
}

func (l *lines) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text, text)
}

func (l *lines) await(t *testing.T, text string) {
	t.Helper()
	eventually(t, "the line "+text, func() bool { return l.count(text) > 0 })
}

// readToken acquires a lock exclusively, and reads its token before releasing it.
func readToken(t *testing.T, client *Client, name string, options ...Option) uint64 {
	t.Helper()
	guard := must(client.Acquire(testContext(t), name, options...))(t)
	defer guard.Release()
	return guard.Token()
}

func TestC3OnlyAcquisitionsWithAlwaysCacheShareAToken(t *testing.T) {
	client, name := commonCluster(t).connect(t, Config{}), t.Name()
	for _, later := range [][]Option{nil, {NeverCache}} {
		explicit := readToken(t, client, name, AlwaysCache)
		equal(t, readToken(t, client, name, AlwaysCache), explicit)
		expectIncrease(t, explicit, readToken(t, client, name, later...))
	}
}

func TestC4AClientMovesToARestoredClusterOnlyAfterItsLease(t *testing.T) {
	c := ownCluster(t, 1, nil)
	var log lines
	var clock shiftedClock
	client := c.connect(t, Config{Lease: time.Hour, Logf: log.logf, clock: clock.read})
	guard := must(client.Acquire(testContext(t), "lock"))(t)
	watch := client.WatchLock("lock")
	expectEvents(t, watch, EventState)
	c.restore(t, guard.Token())
	use(t, c.connect(t, Config{}), "ready")
	expect(t, errorOf(client.Acquire(within(t, 2500*time.Millisecond), "other")), ErrUnavailable, "")
	check(t, guard.Err())

	clock.mono.Add(int64(time.Hour))
	clock.wall.Add(int64(time.Hour))
	use(t, client, "other")
	expect(t, guard.Err(), ErrLost, "")
	log.await(t, "the client has switched")
	for must(watch.Next(testContext(t)))(t).Kind != EventState {
	}
	equal(t, len(watch.Locks()), 0)
}

// startBlockedWork runs work that stops only when the test says so.
func startBlockedWork(t *testing.T, client *Client, name string) (ctx context.Context, stop func() error) {
	entered, stops := make(chan context.Context), make(chan struct{})
	work := start(func() (any, error) {
		return nil, client.Do(context.Background(), name, func(ctx context.Context, _ *Guard) error {
			entered <- ctx
			<-stops
			return ctx.Err()
		})
	})
	return <-entered, func() error {
		close(stops)
		return errorOf(work.get())
	}
}

func TestC5CloseLeavesOnlyTheLockOfStuckWorkAsACrashWould(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var flushed sync.Map
	var clock shiftedClock
	one := c.connect(t, Config{Lease: time.Hour, clock: clock.read, OnRevoke: func(_ context.Context, r *Revocation) error {
		flushed.Store(r.Name, true)
		return nil
	}})
	other := c.connect(t, Config{})
	ctx, stop := startBlockedWork(t, one, name)
	defer stop()
	use(t, one, name+"/cached")
	must(one.Semaphore(name, 1).Acquire(testContext(t)))(t)
	closing := start(func() (any, error) { return nil, one.Close() })
	waitUntilDone(t, ctx)
	ctx.Err()
	clock.mono.Add(int64(15 * time.Second))
	clock.wall.Add(int64(15 * time.Second))
	expect(t, errorOf(closing.get()), ErrInUse, "still running 15 s after Close")

	use(t, other, name+"/cached")
	must(other.Semaphore(name, 1).Acquire(testContext(t)))(t)
	waitForLockState(t, other, name, 1, 0)
	_, isStuckFlushed := flushed.Load(name)
	_, isCachedFlushed := flushed.Load(name + "/cached")
	equal(t, fmt.Sprint(isStuckFlushed, isCachedFlushed), "false true")
}

func TestC6AShortWaitWithoutAnAnswerIsNotReportedAsInUse(t *testing.T) {
	c := ownCluster(t, 1, nil)
	client := c.connect(t, Config{Lease: time.Hour})
	check(t, must(client.Semaphore("pool", 1).Acquire(testContext(t)))(t).Release())
	waitForLockState(t, client, "lock", 0, 0)
	c.signal(0, syscall.SIGSTOP)
	defer c.signal(0, syscall.SIGCONT)
	// The signal stops the member's threads one by one.
	eventually(t, "the pause", func() bool { return errorOf(client.Inspect(within(t, 100*time.Millisecond), "a")) != nil })
	for _, acquire := range []func(context.Context) error{
		func(ctx context.Context) error { return errorOf(client.Acquire(ctx, "lock")) },
		func(ctx context.Context) error { return errorOf(client.Semaphore("pool", 1).Acquire(ctx)) },
	} {
		// On a busy machine, the context can expire before the call begins.
		eventually(t, "a wait that ends as unavailable", func() bool {
			err := acquire(within(t, 20*time.Millisecond))
			expect(t, err, context.DeadlineExceeded, "")
			return errors.Is(err, ErrUnavailable)
		})
	}
}

func heapBytes() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// This test is not parallel, so it sees only its own memory and goroutines.
func TestC7AbandonedWaitsAndWatchesLeakNoMemoryDuringAnOutage(t *testing.T) {
	c := must(newCluster(1, nil))(t)
	defer c.stop()
	var n network
	client := c.connect(t, Config{Dial: n.dial, Lease: time.Hour})
	defer client.Close()
	permit := must(client.Semaphore("pool", 1).Acquire(testContext(t)))(t)
	watches := make([]*Watch, 100)
	for i := range watches {
		watches[i] = client.WatchLock("lock")
		expectEvents(t, watches[i], EventState)
	}
	n.reset(true)
	defer n.reset(false)
	check(t, permit.Release())
	goroutines := runtime.NumGoroutine()
	for _, watch := range watches {
		watch.Next(within(t, 0))
	}
	eventually(t, "the end of the watches", func() bool { return runtime.NumGoroutine() < goroutines+10 })

	before := heapBytes()
	for i := range 5000 {
		client.Acquire(expiringContext{context.Background(), new(atomic.Bool)}, fmt.Sprint("lock", i))
		client.Semaphore("pool", 1).TryAcquire(expiringContext{context.Background(), new(atomic.Bool)})
	}
	if kept := heapBytes() - before; kept > 200_000 {
		t.Fatalf("10,000 waits have kept %d bytes", kept)
	}
}

// expiringContext is a context whose deadline passes as soon as a call waits for it.
type expiringContext struct {
	context.Context
	hasEnded *atomic.Bool
}

func (g expiringContext) Done() <-chan struct{} {
	g.hasEnded.Store(true)
	done := make(chan struct{})
	close(done)
	return done
}

func (g expiringContext) Err() error {
	if g.hasEnded.Load() {
		return context.DeadlineExceeded
	}
	return nil
}

func TestHooksThatAcquireAnotherLockFinishOnRevokeAndOnClose(t *testing.T) {
	for _, way := range []string{"revoke", "close", "close with a context of its own"} {
		t.Run(way, func(t *testing.T) {
			c, name := commonCluster(t), t.Name()
			var flushed sync.Map
			var client *Client
			var isLogDirty atomic.Bool
			mayWrite := make(chan struct{})
			hook := func(ctx context.Context, r *Revocation) error {
				if r.Name == name+"/log" {
					isLogDirty.Store(false)
					return nil
				}
				if <-mayWrite; strings.HasSuffix(way, "own") {
					ctx = context.Background()
				}
				return client.Do(ctx, name+"/log", func(context.Context, *Guard) error {
					isLogDirty.Store(true)
					flushed.Store(r.Name, true)
					return nil
				})
			}
			client = c.connect(t, Config{OnRevoke: hook, FlushTimeout: deadline})
			other, locks := c.connect(t, Config{}), map[string]Mode{}
			for i := range 64 {
				locks[fmt.Sprint(name, i)] = Exclusive
			}
			check(t, must(client.AcquireAll(testContext(t), locks))(t).Release())
			use(t, client, name+"/log")

			ctx := within(t, deadline/2)
			done := start(func() (*Guard, error) {
				if way == "revoke" {
					return other.AcquireAll(ctx, locks)
				}
				return nil, client.Close()
			})
			if way == "revoke" {
				// The log's hook is queued behind the hooks that need the log.
				until(t, "queued hooks", client, func(s *session) bool { return len(s.flushes) == 32 })
				go other.Do(ctx, name+"/log", func(context.Context, *Guard) error { return nil })
				until(t, "the hook of the log", client, func(s *session) bool { return len(s.flushes) == 33 })
			}
			close(mayWrite)
			must(done.get())(t)
			for lock := range locks {
				_, isFlushed := flushed.Load(lock)
				equal(t, isFlushed, true)
			}
			check(t, client.Close())
			equal(t, isLogDirty.Load(), false)
		})
	}
}

func TestAHookThatWouldWaitForItselfIsRefusedAtOnce(t *testing.T) {
	c, a, b := commonCluster(t), t.Name()+"/a", t.Name()+"/b"
	hook, next, stop := steppedHook(t)
	defer stop()
	client := c.connect(t, Config{OnRevoke: hook, FlushTimeout: deadline / 2})
	use(t, client, a, NeverCache)
	ofA := next()
	expect(t, errorOf(client.Acquire(ofA.ctx, a)), ErrInvalid, "would deadlock")

	use(t, client, b, NeverCache)
	ofB := next()
	waiting := start(func() (*Guard, error) { return client.Acquire(ofA.ctx, b) })
	waitForLocalWaiters(t, client, b, 1)
	expect(t, errorOf(client.Acquire(ofB.ctx, a)), ErrInvalid, "would deadlock")
	ofB.result <- nil
	check(t, must(waiting.get())(t).Release())
}

func TestAHookThatPanicsOrExitsHasFailedAndIsCalledAgain(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var calls atomic.Int32
	var log lines
	use(t, c.connect(t, Config{Logf: log.logf, OnRevoke: func(context.Context, *Revocation) error {
		switch calls.Add(1) {
		case 1:
			panic("a bug in the hook")
		case 2:
			runtime.Goexit()
		}
		return nil
	}}), name)
	use(t, c.connect(t, Config{}), name)
	equal(t, calls.Load(), 3)
	log.await(t, "panic: a bug in the hook")
}

func TestALockLossIsNotACancellationAndIncludesTheWorksError(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	client := c.connect(t, Config{})
	lose := func(ctx context.Context, alsoDo func()) error {
		return client.Do(ctx, name, func(ctx context.Context, guard *Guard) error {
			c.force(t, forceRelease, name, guard.Token(), 0)
			waitUntilDone(t, ctx)
			alsoDo()
			return &fs.PathError{Op: "write", Path: "orders", Err: ctx.Err()}
		})
	}
	err := lose(testContext(t), func() {})
	expect(t, err, ErrLost, "write orders")
	var ofWork *fs.PathError
	equal(t, fmt.Sprint(errors.Is(err, context.Canceled), errors.As(err, &ofWork)), "false true")

	ctx, cancel := context.WithCancel(testContext(t))
	err = lose(ctx, cancel)
	expect(t, err, ErrLost, "")
	expect(t, err, context.Canceled, "")
}

func TestTheModuleHasTheLicensesOfTheProject(t *testing.T) {
	own := string(must(os.ReadFile("LICENSE"))(t))
	for _, name := range []string{"LICENSE-MIT", "LICENSE-APACHE"} {
		equal(t, strings.Contains(own, string(must(os.ReadFile("../../"+name))(t))), true)
	}
}
