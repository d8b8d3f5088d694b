package plumeria

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// spiedSocket counts the writes that contain a given name, and lets the test block them.
type spiedSocket struct {
	net.Conn
	name   string
	writes *atomic.Int32
	gate   *atomic.Pointer[chan struct{}]
}

func (s spiedSocket) Write(frames []byte) (int, error) {
	if gate := s.gate.Load(); gate != nil {
		<-*gate
	}
	defer s.writes.Add(int32(bytes.Count(frames, []byte(s.name))))
	return s.Conn.Write(frames)
}

func spiedClient(t *testing.T) (*Client, spiedSocket) {
	spy := spiedSocket{name: t.Name(), writes: new(atomic.Int32), gate: new(atomic.Pointer[chan struct{}])}
	dial := func(ctx context.Context, kind, address string) (net.Conn, error) {
		socket, err := new(net.Dialer).DialContext(ctx, kind, address)
		return spiedSocket{socket, spy.name, spy.writes, spy.gate}, err
	}
	return commonCluster(t).connect(t, Config{Dial: dial, Lease: time.Hour}), spy
}

func TestC2AReleaseIsWrittenBeforeItReturns(t *testing.T) {
	client, spy := spiedClient(t)
	ctx := testContext(t)
	for i := 0; i < shortOrLong(3, 20); i++ {
		// Release more in a row than the number of submissions that can normally be in flight.
		releases := []func() error{must(client.Semaphore(t.Name(), 1).Acquire(ctx))(t).Release}
		for j := range 2 * submissionsMax {
			releases = append(releases, must(client.Acquire(ctx, fmt.Sprint(t.Name(), i, "/", j)))(t).Release)
		}
		for _, release := range releases {
			before, began := spy.writes.Load(), time.Now()
			check(t, release())
			if spy.writes.Load() == before && time.Since(began) < writeWait {
				t.Fatal("the release has not been written")
			}
		}
	}
}

func TestC2ASlowWriteIsAwaitedAndABlockedSocketDelaysOnlyOneRelease(t *testing.T) {
	client, spy := spiedClient(t)
	acquire := func(n int) *Guard { return must(client.Acquire(testContext(t), fmt.Sprint(t.Name(), n)))(t) }
	guards := []*Guard{acquire(0), acquire(1), acquire(2), acquire(3), acquire(4), acquire(5)}
	gate, delayed := make(chan struct{}), 0
	spy.gate.Store(&gate)
	for _, guard := range guards {
		began := time.Now()
		if check(t, guard.Release()); time.Since(began) >= writeWait {
			delayed++
		}
	}
	close(gate)
	// A stalled host can delay a second release.
	equal(t, delayed == 1 || delayed == 2, true)

	const slow = 100 * time.Millisecond
	guard, slowGate, began := acquire(6), make(chan struct{}), time.Now()
	spy.gate.Store(&slowGate)
	time.AfterFunc(slow, func() { close(slowGate) })
	check(t, guard.Release())
	equal(t, time.Since(began) >= slow, true)
}

func TestC2AReleaseDoesNotWaitForTheHook(t *testing.T) {
	returned := make(chan struct{})
	defer close(returned)
	client := commonCluster(t).connect(t, Config{OnRevoke: func(context.Context, *Revocation) error {
		<-returned
		return nil
	}})
	check(t, must(client.Acquire(testContext(t), t.Name(), NeverCache))(t).Release())
	until(t, "the session", client, func(s *session) bool {
		equal(t, s.link != nil && s.link.isStalled, false)
		return true
	})
}

func TestC4OnlyAMajorityOfTheConfiguredAddressesNamesASuccessor(t *testing.T) {
	cluster := func(id string) (read wire.Cluster) {
		text := "PLUMERIA\x01\x00\x00" + id + string(make([]byte, 23)) + "\x04\x00\x0b\x00\x00\x00"
		conn := must(wire.Dial(testContext(t), new(net.Dialer).DialContext, cannedServer(t, text), 0, nil, nil))(t)
		defer conn.Close(errClosed)
		return conn.Cluster
	}
	old, fresh, third := cluster("o"), cluster("f"), cluster("t")
	for _, c := range []struct {
		configured []string
		round      census
		moves      bool
	}{
		{[]string{"a", "b", "c"}, census{"a": fresh, "b": fresh}, true},
		{[]string{"a", "b", "c"}, census{"a": fresh, "b": fresh, "c": old}, false},
		{[]string{"a", "b", "c"}, census{"a": fresh, "b": fresh, "learned": old}, false},
		{[]string{"a", "b", "c"}, census{"a": fresh, "learned": fresh}, false},
		{[]string{"a", "b", "c"}, census{"a": fresh, "b": third}, false},
		{[]string{"a", "b"}, census{"a": fresh}, false},
		{[]string{"a", "a", "b"}, census{"a": fresh}, false},
		{[]string{"a"}, nil, false},
	} {
		if successor, moves := c.round.successor(old, c.configured); moves != c.moves || moves && successor != fresh {
			t.Errorf("%v: %v, %v", c, successor, moves)
		}
	}
}

func TestC7CancelledWatchesFreeTheirSlotsAndLoseNoEvent(t *testing.T) {
	client := commonCluster(t).connect(t, Config{Lease: time.Hour})
	var link *link
	watches := make([]*Watch, 100)
	for i := range watches {
		watches[i] = client.WatchLock(t.Name())
		expectEvents(t, watches[i], EventState)
	}
	until(t, "a link", client, func(s *session) bool { link = s.link; return link != nil })
	// Without cancellation, these would exceed the member's limit on outstanding calls.
	for range 3 {
		for _, watch := range watches {
			eventually(t, "a question", func() bool {
				expect(t, errorOf(watch.Next(within(t, 0))), context.DeadlineExceeded, "")
				return watch.question != nil
			})
		}
		for _, watch := range watches {
			eventually(t, "the end of the question", func() bool { return len(watch.question.answers) == 1 })
		}
		equal(t, len(link.fetches), 0)
	}
	use(t, client, t.Name())
	for _, watch := range watches {
		expectEvents(t, watch, EventGranted, EventReleased)
	}
	check(t, link.conn.Err())
}

func TestC9TheStateAndTheLogFollowTheSession(t *testing.T) {
	var n network
	var log lines
	client := commonCluster(t).connect(t, Config{Dial: n.dial, Lease: time.Hour, Logf: log.logf})
	becomes := func(state State, line string) {
		t.Helper()
		eventually(t, string(state), func() bool { return client.State() == state })
		log.await(t, line)
	}
	becomes(StateConnected, "is open")
	n.reset(true)
	becomes(StateDisconnected, "is disconnected")
	n.reset(false)
	becomes(StateConnected, "is connected again")
	check(t, client.loseSession(testContext(t)))
	becomes(StateIdle, "is lost")
	n.reset(true)
	waiting := acquiring(t, client, t.Name())
	becomes(StateDisconnected, "")
	n.reset(false)
	must(waiting.get())(t)
	check(t, client.Close())
	becomes(StateClosed, "is closed")
}

func (l *lines) Write(line []byte) (int, error) {
	l.logf("%s", line)
	return len(line), nil
}

// This test is not parallel, because it redirects the standard logger's output.
func TestC9ByDefaultOnlyFaultsGoToTheStandardLog(t *testing.T) {
	var written lines
	log.SetOutput(&written)
	defer log.SetOutput(os.Stderr)
	c := must(newCluster(1, nil))(t)
	defer c.stop()
	check(t, must(Connect(testContext(t), Config{Endpoints: c.endpoints, ConnectTimeout: deadline}))(t).Close())
	equal(t, written.text, "")
	var n network
	client := must(Connect(testContext(t), Config{Endpoints: c.endpoints, Dial: n.dial}))(t)
	defer client.Close()
	n.reset(false)
	written.await(t, "is disconnected from "+c.endpoints[0])
}

func TestC9ALogThatBlocksDoesNotStopTheClient(t *testing.T) {
	var n network
	unblock := make(chan struct{})
	defer close(unblock)
	client := commonCluster(t).connect(t, Config{Dial: n.dial, Logf: func(string, ...any) { <-unblock }})
	n.reset(false)
	use(t, client, t.Name())
	check(t, client.Close())
}

func TestABusySetNamesTheLockInUseOrAllItsLocks(t *testing.T) {
	c, a, b, ctx := commonCluster(t), t.Name()+"/a", t.Name()+"/b", testContext(t)
	one, other, set := c.connect(t, Config{}), c.connect(t, Config{}), map[string]Mode{a: Exclusive, b: Shared}
	blocker := must(other.Acquire(ctx, b))(t)
	expect(t, errorOf(one.TryAcquireAll(ctx, set)), ErrInUse, fmt.Sprintf("%q", []string{a, b}))
	equal(t, errorOf(other.AcquireAllWith(ctx, set, MaxWait(time.Second))).(*Error).Name, b)
	expect(t, errorOf(other.TryAcquireAll(ctx, set)), ErrInUse, "held elsewhere in this client")
	waitForLockState(t, one, a, 0, 0)
	check(t, blocker.Release())
	waitForLockState(t, one, b, 0, 0)
	check(t, must(one.TryAcquireAll(ctx, set))(t).Release())
	expect(t, errorOf(one.TryAcquireAll(ctx, set, Shared)), ErrInvalid, "the Mode option")
}

func TestMaxHoldEndsEachKindOfAcquisitionBeforeTheNextOneBegins(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	one, other := c.connect(t, Config{Lease: 10 * time.Second, Caching: AlwaysCache}), c.connect(t, Config{})
	const limit = 200 * time.Millisecond
	hang := func(h *hold, next func() error) error {
		equal(t, h.ValidFor() <= limit, true)
		began := time.Now()
		check(t, next())
		expect(t, h.Err(), ErrLost, "maximum hold")
		equal(t, time.Since(began) > limit, true)
		return nil
	}
	nextLock := func() error { return other.Do(ctx, name, func(context.Context, *Guard) error { return nil }) }
	hangInLock := func(_ context.Context, guard *Guard) error { return hang(guard.hold, nextLock) }
	expect(t, one.Do(ctx, name, hangInLock, MaxHold(limit)), ErrLost, "maximum hold")
	expect(t, one.DoAll(ctx, map[string]Mode{name: Shared, name + "/b": Shared}, hangInLock, MaxHold(limit)), ErrLost, "")
	expect(t, one.Semaphore(name, 1).WithMaxHold(limit).Do(ctx, func(_ context.Context, permit *Permit) error {
		return hang(permit.hold, func() error { return errorOf(other.Semaphore(name, 1).Acquire(ctx)) })
	}), ErrLost, "")
	job := Job{Name: name + "/job", Period: must(daily().PeriodAt(time.Now()))(t), MaxHold: time.Second}
	expect(t, errorOf(one.RunJob(ctx, job, func(ctx context.Context, _ Run) error {
		waitUntilDone(t, ctx)
		return ctx.Err()
	})), ErrLost, "maximum hold")

	check(t, one.Do(ctx, name, func(context.Context, *Guard) error { return nil }, MaxHold(1<<63-1)))
	for _, wrong := range []time.Duration{0, -1} {
		expect(t, errorOf(one.Acquire(ctx, name, MaxHold(wrong))), ErrInvalid, "omit it")
		expect(t, errorOf(one.Semaphore(name, 1).WithMaxHold(wrong).Acquire(ctx)), ErrInvalid, "omit it")
		expect(t, errorOf(one.RunJobWith(ctx, job, nil, MaxHold(wrong))), ErrInvalid, "omit it")
	}
}

func TestAfterAPauseMaxHoldExpiresBeforeItsTimerFires(t *testing.T) {
	var clock shiftedClock
	client := commonCluster(t).connect(t, Config{Lease: time.Hour, clock: clock.read})
	guard := must(client.Acquire(testContext(t), t.Name(), MaxHold(10*time.Minute)))(t)
	ctx := guard.Context()
	clock.mono.Store(int64(10 * time.Minute))
	equal(t, ctx.Err(), context.Canceled)
	expect(t, guard.Release(), ErrLost, "maximum hold")
}

func TestAJobThatAnotherScheduleBlocksLogsAWarning(t *testing.T) {
	var log lines
	client, ctx := commonCluster(t).connect(t, Config{Logf: log.logf}), testContext(t)
	work := func(context.Context, Run) error { return nil }
	// No period boundary falls within the test.
	const day = 24 * time.Hour
	now := time.Duration(time.Now().UnixNano())
	daily, shifted := Schedule{Period: day, Offset: (now - time.Hour) % day}, Schedule{Period: day, Offset: (now + time.Hour) % day}
	for _, name := range []string{"quiet", "loud"} {
		equal(t, must(client.RunOnce(ctx, t.Name()+name, daily, work))(t).Ran, true)
	}
	equal(t, must(client.RunOnce(ctx, t.Name()+"quiet", daily, work))(t).Ran, false)
	gap := Job{Name: t.Name() + "quiet", Period: Period{time.Now(), time.Now().Add(time.Minute)}}
	equal(t, must(client.RunJob(ctx, gap, work))(t).Ran, false)
	// A host whose clock is ahead has marked a later period.
	later := Job{Name: t.Name() + "quiet/later", Period: Period{time.Now().Add(4 * time.Minute), time.Now().Add(time.Hour)}}
	equal(t, must(client.RunJob(ctx, later, work))(t).Ran, true)
	equal(t, must(client.RunOnce(ctx, later.Name, Schedule{Period: time.Second}, work))(t).Ran, false)
	equal(t, must(client.RunOnce(ctx, t.Name()+"loud", shifted, work))(t).Ran, false)
	log.await(t, `loud" was skipped`)
	equal(t, log.count("quiet"), 0)
}

func TestAJobRunsOncePerPeriodWithAnyStartAndEnd(t *testing.T) {
	client, ctx := commonCluster(t).connect(t, Config{}), testContext(t)
	run := func(start, end time.Time) (JobResult, error) {
		return client.RunJob(ctx, Job{Name: t.Name(), Period: Period{start, end}}, func(context.Context, Run) error { return nil })
	}
	month := func(m time.Month) time.Time { return time.Date(2020, m, 1, 0, 0, 0, 0, time.UTC) }
	equal(t, must(run(month(2), month(3)))(t).Ran, true)
	equal(t, must(run(month(2), month(4)))(t).Done.Period.End.Equal(month(3)), true)
	equal(t, must(run(month(3), month(4)))(t).Ran, true)
	expect(t, errorOf(run(month(5), month(5))), ErrInvalid, "1 ms and 366 days")
	expect(t, errorOf(run(month(5), month(18))), ErrInvalid, "1 ms and 366 days")
	equal(t, errors.Is(errorOf(run(time.Time{}, month(5))), ErrInvalid), true)
}
