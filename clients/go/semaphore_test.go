package plumeria

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

func waitForQueuedPermits(t *testing.T, client *Client, count int) {
	t.Helper()
	until(t, "queued permits", client, func(s *session) bool {
		queued := 0
		for p := range s.permits.all {
			if p.number != 0 && p.token == 0 && !p.hasPendingRequest {
				queued++
			}
		}
		return queued == count
	})
}

func TestPermitsAndWaitsThatHaveEndedLeaveNoState(t *testing.T) {
	client, ctx := commonCluster(t).connect(t, Config{}), testContext(t)
	pool := client.Semaphore(t.Name(), 3)
	permit := must(pool.WithWeight(3).Acquire(ctx))(t)
	expect(t, errorOf(pool.TryAcquire(ctx)), ErrInUse, t.Name())
	expect(t, errorOf(pool.Acquire(within(t, 50*time.Millisecond))), context.DeadlineExceeded, "")
	check(t, permit.Release())
	until(t, "no permits", client, func(s *session) bool {
		return len(s.permits.all)+len(s.permits.queues)+len(s.permits.byNumber)+len(s.permits.heldWeights) == 0
	})
	must(pool.WithWeight(3).TryAcquire(ctx))(t)
}

// joinTry starts a try. The caller must hold the session's mutex.
func joinTry(s *session, pool Semaphore) *permit {
	try := &permit{session: s, Semaphore: pool, wait: newWait(true)}
	try.join()
	return try
}

func TestTriesSucceedAfterTheirOwnReleasesAndNeedOnePlaceEach(t *testing.T) {
	const count = 30
	client, ctx := commonCluster(t).connect(t, Config{}), testContext(t)
	pool := client.Semaphore(t.Name(), count)
	var held []*Permit
	for range count {
		held = append(held, must(pool.Acquire(ctx))(t))
	}

	// Holding the mutex keeps all requests in the outbox.
	s := client.current.Load()
	s.enter()
	for _, permit := range held {
		permit.hold.release()
	}
	var tries []*permit
	for range held {
		joinTry(s, pool).finish(context.Canceled)
		tries = append(tries, joinTry(s, pool))
	}
	places, asks := s.permits.queues[pool.name].Len(), s.outbox.due[asking].Len()
	s.mu.Unlock()
	equal(t, places, 2*count)
	equal(t, asks, 0)

	for _, try := range tries {
		until(t, "an answer", client, func(*session) bool { return try.isOver })
		check(t, try.err)
	}
	until(t, "no lines", client, func(s *session) bool { return len(s.permits.queues) == 0 })
}

func TestATryWaitsOnlyForEarlierReleasesOfItsSemaphore(t *testing.T) {
	client, ctx := commonCluster(t).connect(t, Config{}), testContext(t)
	pool := client.Semaphore(t.Name(), 3)
	acquire := func() *Permit { return must(pool.Acquire(ctx))(t) }
	first, second, later := acquire(), acquire(), acquire()
	// Holding the mutex blocks the real responses.
	s := client.current.Load()
	s.enter()
	answer := func(released *Permit) {
		released.permit.forget()
		released.permit.settle()
	}
	isDue := func(try *permit) bool { return try.outboxEntry.priority == asking }

	first.hold.release()
	second.hold.release()
	try := joinTry(s, pool)
	later.hold.release()
	due := []bool{isDue(joinTry(s, client.Semaphore(t.Name()+"/other", 1))), isDue(try)}
	answer(second)
	due = append(due, isDue(try))
	answer(first)
	due = append(due, isDue(try))
	s.mu.Unlock()
	equal(t, fmt.Sprint(due), "[true false false true]")
}

func TestInvalidSizesAndSchedulesAreRejected(t *testing.T) {
	client, ctx := commonCluster(t).connect(t, Config{}), testContext(t)
	expect(t, errorOf(client.Semaphore("a", 0).Acquire(ctx)), ErrInvalid, "limit")
	expect(t, errorOf(client.Semaphore("a", 2).WithWeight(3).Acquire(ctx)), ErrInvalid, "weight")
	expect(t, errorOf(client.Semaphore("a", 2).WithWeight(0).TryAcquire(ctx)), ErrInvalid, "weight")
	for schedule, cause := range map[Schedule]string{
		{}: "1 ms and 366 days", {Period: 367 * 24 * time.Hour}: "366 days",
		{Period: time.Hour, Offset: time.Hour}: "offset", {Period: time.Hour, Offset: -1}: "offset",
	} {
		expect(t, errorOf(client.RunOnce(ctx, "a", schedule, nil)), ErrInvalid, cause)
	}
}

func TestPeriodsCountFrom1970AndAnOffsetShiftsThem(t *testing.T) {
	for _, c := range []struct{ now, offset, start int64 }{{7_199_999, 0, 3_600_000}, {7_200_000, 0, 7_200_000},
		{7_200_000, 1_800_000, 5_400_000}} {
		schedule := Schedule{Period: time.Hour, Offset: time.Duration(c.offset) * time.Millisecond}
		period := must(schedule.PeriodAt(time.UnixMilli(c.now)))(t)
		equal(t, period, Period{time.UnixMilli(c.start), time.UnixMilli(c.start + 3_600_000)})
	}
}

// daily returns a schedule whose boundaries are far from the current time.
func daily() Schedule {
	const day = 24 * time.Hour
	return Schedule{Period: day, Offset: time.Duration(time.Now().Add(day/2).UnixNano()) % day}
}

func TestOneCallerStartsTheJobOfAPeriodEvenIfItFails(t *testing.T) {
	c, name, schedule, ctx := commonCluster(t), t.Name(), daily(), testContext(t)
	var n network
	one, other := c.connect(t, Config{Name: "one", Dial: n.dial}), c.connect(t, Config{})
	never := func(context.Context, Run) error { return errors.New("the job ran twice") }
	failure := errors.New("failure")
	var token uint64
	const setMarkCall = 19
	n.dropNextResponse(setMarkCall)
	once, err := one.RunOnce(ctx, name, schedule, func(_ context.Context, run Run) error {
		token = run.Guard.Token()
		for _, client := range []*Client{one, other} {
			// Applications may use an unkeyed literal, so adding a field to Once would break them.
			equal(t, must(client.RunOnce(ctx, name, schedule, never))(t), Once{false, run.Period, nil})
			skip := must(client.RunJob(ctx, Job{Name: name, Period: run.Period}, never))(t)
			equal(t, fmt.Sprint(skip.Active.Client, skip.Active.Token), fmt.Sprint("one", token))
		}
		return failure
	})
	equal(t, err, failure)
	equal(t, once.Ran, true)
	for _, client := range []*Client{one, other} {
		waitForLockState(t, client, name, 0, 0)
		later := must(client.RunOnce(ctx, name, schedule, never))(t)
		equal(t, fmt.Sprint(later.Ran, later.Done.Client, later.Done.Token, later.Done.Period),
			fmt.Sprint(false, "one", token, once.Period))
	}
}

func TestWithRetriesOnlyASuccessMarksThePeriod(t *testing.T) {
	client, schedule := commonCluster(t).connect(t, Config{}), daily()
	schedule.RetryAfterFailure = true
	runs := 0
	for i := range 4 {
		waitForLockState(t, client, t.Name(), 0, 0)
		once, err := client.RunOnce(testContext(t), t.Name(), schedule, func(context.Context, Run) error {
			if runs++; runs == 1 {
				return errors.New("failure")
			}
			return nil
		})
		equal(t, fmt.Sprint(once.Ran, err != nil), fmt.Sprint(i < 2, i == 0))
	}
}

func TestTheJobRunsAgainInTheNextPeriodButNotWithAClockFarAhead(t *testing.T) {
	var clock shiftedClock
	client := commonCluster(t).connect(t, Config{Lease: time.Hour, clock: clock.read})
	run := func() (Once, error) {
		waitForLockState(t, client, t.Name(), 0, 0)
		job := func(context.Context, Run) error { return nil }
		return client.RunOnce(testContext(t), t.Name(), Schedule{Period: time.Minute}, job)
	}
	equal(t, must(run())(t).Ran, true)
	clock.wall.Store(int64(time.Minute))
	equal(t, must(run())(t).Ran, true)
	clock.wall.Store(int64(time.Hour))
	expect(t, errorOf(run()), ErrInvalid, "")
}
