package plumeria

import (
	"context"
	"errors"
	"testing"
	"time"
)

const longGrace = OutageGrace(24 * time.Hour)

// partitionedClient simulates an outage on the client side, while the server keeps its session.
type partitionedClient struct {
	*outageClient
	network network
}

func (c *cluster) connectPartitionable(t *testing.T, config Config) *partitionedClient {
	client := new(partitionedClient)
	config.Dial = client.network.dial
	client.outageClient = c.connectForOutage(t, config)
	// Otherwise Close would wait for a primary.
	t.Cleanup(client.reconnect)
	return client
}

func (c *partitionedClient) cut(t *testing.T) {
	c.network.reset(true)
	until(t, "the end of the link", c.Client, func(s *session) bool { return s.link == nil })
}

// suspend cuts the network, and advances the clock to between 6 and 7 minutes after the lease expires.
func (c *partitionedClient) suspend(t *testing.T) {
	c.cut(t)
	c.clock.mono.Add(int64(time.Hour))
}

func (c *partitionedClient) reconnect() {
	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	c.network.isCut = false
}

func (c *partitionedClient) resume(t *testing.T) {
	c.reconnect()
	until(t, "a renewal", c.Client, func(s *session) bool { return s.isLive })
}

func startCall(call func() error) *future[any] {
	return start(func() (any, error) { return nil, call() })
}

// openWork is work that has started, and runs until the test ends it.
type openWork struct {
	*hold
	ctx     context.Context
	results chan error
	call    *future[any]
}

type workFunc func(context.Context, *hold) error

func beginWork(t *testing.T, call func(workFunc) error) *openWork {
	w, entered := &openWork{results: make(chan error, 1)}, make(chan struct{})
	w.call = startCall(func() error {
		return call(func(ctx context.Context, h *hold) error {
			w.hold, w.ctx = h, ctx
			close(entered)
			return <-w.results
		})
	})
	t.Cleanup(func() { close(w.results) })
	select {
	case <-entered:
	case <-w.call.done:
		t.Fatal("the work has not begun: ", w.call.err)
	}
	return w
}

func (w *openWork) end(err error) *future[any] {
	w.results <- err
	return w.call
}

func openSection(ctx context.Context, t *testing.T, client *Client, name string, options ...Option) *openWork {
	return beginWork(t, func(work workFunc) error {
		return client.Do(ctx, name, func(ctx context.Context, g *Guard) error { return work(ctx, g.hold) }, options...)
	})
}

func openJob(ctx context.Context, t *testing.T, client *Client, name string, grace OutageGrace, retries bool) *openWork {
	job := Job{Name: name, Period: must(Schedule{Period: periodMax}.PeriodAt(time.Now()))(t), RetryAfterFailure: retries}
	return beginWork(t, func(work workFunc) error {
		return errorOf(client.RunJobWith(ctx, job, func(ctx context.Context, run Run) error {
			return work(ctx, run.Guard.hold)
		}, grace))
	})
}

func TestC14TheErrorsOfASuspendedGuardMatchTheirKinds(t *testing.T) {
	one, ctx := commonCluster(t).connectPartitionable(t, Config{}), testContext(t)
	guard := must(one.Acquire(ctx, t.Name(), longGrace))(t)
	one.suspend(t)
	expect(t, errorOf(one.TryAcquire(ctx, t.Name())), ErrInUse, "")
	for _, kind := range []error{ErrUnavailable, context.DeadlineExceeded} {
		expect(t, guard.Confirm(within(t, time.Millisecond)), kind, "")
	}
	expect(t, guard.Err(), ErrLost, "suspended")
	expect(t, guard.Release(), ErrLost, "may be incomplete")
}

func TestC14TheGracePeriodRestartsForEachOutageAndIncludesSleep(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	one := c.connectPartitionable(t, Config{})
	const grace = OutageGrace(10 * time.Minute)
	work, late := openSection(ctx, t, one.Client, name, grace), must(one.Acquire(ctx, name+"/late", 2*grace))(t)
	bounded := must(one.Acquire(ctx, name+"/limited", longGrace, MaxHold(2*time.Hour)))(t)
	one.suspend(t)
	one.resume(t)
	check(t, bounded.Confirm(ctx))
	one.suspend(t)
	expect(t, bounded.Confirm(ctx), ErrLost, "maximum hold")
	check(t, work.ctx.Err())
	// The wall-clock time catches up with the monotonic clock, and then the machine sleeps for 5 minutes.
	one.clock.wall.Add(int64(time.Hour + 5*time.Minute))
	// The context must be cancelled even though no application call reads the clocks.
	waitUntilDone(t, work.ctx)
	expect(t, work.Confirm(ctx), ErrLost, "within its outage grace")
	check(t, late.Context().Err())
	one.clock.mono.Add(int64(grace))
	one.resume(t)
	expect(t, late.Confirm(ctx), ErrLost, "within its outage grace")
	// C11 applies from the moment of the loss.
	expect(t, errorOf(c.connect(t, Config{}).TryAcquire(ctx, name)), ErrInUse, "")
	expect(t, errorOf(work.end(nil).get()), ErrLost, "within its outage grace")
}

func TestC14AnIncompleteJobIsNotASuccess(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	one := c.connectPartitionable(t, Config{})
	section, confirmed := openSection(ctx, t, one.Client, name, longGrace), openSection(ctx, t, one.Client, name+"/confirmed", longGrace)
	job := openJob(ctx, t, one.Client, name+"/job", longGrace, true)
	manual := must(one.Acquire(ctx, name+"/bare", longGrace))(t)
	one.suspend(t)
	equal(t, section.Err() != nil && confirmed.Err() != nil && job.ValidFor() == 0 && manual.ValidFor() == 0, true)
	expect(t, errorOf(section.end(nil).get()), ErrLost, "may be incomplete")
	one.resume(t)
	check(t, manual.Err())
	for _, err := range []error{
		errorOf(job.end(nil).get()), manual.Publish(ctx, "value"), errorOf(manual.Transfer(time.Minute)),
		Database[any]{}.Fenced(ctx, manual, nil), manual.Release(),
	} {
		expect(t, err, ErrLost, "may be incomplete")
	}
	check(t, confirmed.Confirm(ctx))
	must(confirmed.end(nil).get())(t)
	waitForLockState(t, one.Client, name+"/job", 0, 0)
	must(openJob(ctx, t, one.Client, name+"/job", 0, true).end(nil).get())(t)
}

func TestC14TheLibraryConfirmsASuccessButNotAFailure(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	one := c.connectPartitionable(t, Config{})
	cancelled, cancel := context.WithCancel(ctx)
	section, job := openSection(ctx, t, one.Client, name, longGrace), openJob(ctx, t, one.Client, name+"/job", longGrace, false)
	failing := []*openWork{
		openSection(ctx, t, one.Client, name+"/1", longGrace), openJob(ctx, t, one.Client, name+"/2", longGrace, true),
	}
	stopped := []*openWork{
		openSection(cancelled, t, one.Client, name+"/3", longGrace), openJob(cancelled, t, one.Client, name+"/4", longGrace, true),
	}
	leader, sender := must(one.Acquire(ctx, name+"/leader", longGrace))(t), must(one.Acquire(ctx, name+"/sender", longGrace))(t)
	one.suspend(t)
	waiting := []*future[any]{
		section.end(nil), job.end(nil),
		startCall(func() error { return leader.Publish(ctx, "value") }),
		startCall(func() error { return errorOf(sender.Transfer(time.Minute)) }),
	}
	failure := errors.New("failure")
	for _, work := range failing {
		expect(t, errorOf(work.end(failure).get()), failure, "suspended")
	}
	for _, work := range stopped {
		work.end(nil).isPendingFor(t, quietTime/2)
	}
	cancel()
	for _, work := range stopped {
		expect(t, errorOf(work.call.get()), ErrLost, "suspended")
		expect(t, errorOf(work.call.get()), context.Canceled, "")
	}
	for _, call := range waiting {
		call.isPendingFor(t, time.Millisecond)
	}
	one.reconnect()
	for _, call := range waiting {
		must(call.get())(t)
	}
	c.expectOutcome(t, name+"/job", job.token, succeeded)
	check(t, leader.Release())
}

func TestC14AConfirmationDuringARunningTransactionWaitsForOneLease(t *testing.T) {
	one := commonCluster(t).connectPartitionable(t, Config{})
	guard := must(one.Acquire(testContext(t), t.Name(), longGrace))(t)
	guard.countTransaction(1)
	one.suspend(t)
	setLease := func(length time.Duration) {
		until(t, "", one.Client, func(s *session) bool { s.lease.length = length; return true })
	}
	setLease(quietTime)
	defer setLease(time.Hour)
	began := time.Now()
	expect(t, guard.Confirm(testContext(t)), ErrUnavailable, "suspended")
	expect(t, guard.Publish(testContext(t), "value"), ErrUnavailable, "suspended")
	equal(t, time.Since(began) >= 2*quietTime, true)
}

func TestC14OnlyAPublicationOutsideATransactionWaitsForItsAnswerWhileSuspended(t *testing.T) {
	one, ctx := commonCluster(t).connectPartitionable(t, Config{}), testContext(t)
	guard := must(one.Acquire(ctx, t.Name(), longGrace))(t)
	one.cut(t)
	inside := startCall(func() error { return guard.Publish(context.WithValue(ctx, anyTxKey{}, ctx), "inside") })
	outside := startCall(func() error { return guard.Publish(ctx, "outside") })
	until(t, "both requests", one.Client, func(s *session) bool { return s.writeCount == 2 })
	one.suspend(t)
	expect(t, errorOf(inside.get()), ErrUnavailable, "suspended")
	outside.isPendingFor(t, quietTime)
	one.resume(t)
	must(outside.get())(t)
	check(t, guard.Release())
}

func TestC14ARunWithoutRetriesStaysASuccessIfItsReportOutlastsTheGracePeriod(t *testing.T) {
	one := commonCluster(t).connectPartitionable(t, Config{})
	job := openJob(testContext(t), t, one.Client, t.Name(), OutageGrace(time.Minute), false)
	var ofWork *context.CancelFunc
	until(t, "", one.Client, func(*session) bool { ofWork = job.cancels[0]; return true })
	one.cut(t)
	call := job.end(nil)
	until(t, "the report", one.Client, func(*session) bool { return len(job.cancels) == 1 && job.cancels[0] != ofWork })
	one.suspend(t)
	expect(t, job.Confirm(testContext(t)), ErrLost, "within its outage grace")
	must(call.get())(t)
}

// Applications may use unkeyed literals for these types, so adding a field would break them.
var _, _ = Schedule{0, 0, false}, Job{"", Period{}, false, 0}

func TestC14AnOutOfRangeGracePeriodIsInvalid(t *testing.T) {
	client, name, ctx := commonCluster(t).connect(t, Config{}), t.Name(), testContext(t)
	job := Job{Name: name, Period: Period{time.Now(), time.Now().Add(time.Hour)}}
	expect(t, errorOf(client.RunJobWith(ctx, job, nil, Shared)), ErrInvalid, "a job accepts only")
	for _, grace := range []time.Duration{-1, 300, outageGraceMax + 1} {
		expect(t, errorOf(client.Acquire(ctx, name, OutageGrace(grace))), ErrInvalid, "OutageGrace")
		expect(t, errorOf(client.Semaphore(name, 1).WithOutageGrace(grace).Acquire(ctx)), ErrInvalid, "OutageGrace")
		expect(t, errorOf(client.RunJobWith(ctx, job, nil, OutageGrace(grace))), ErrInvalid, "OutageGrace")
	}
}
