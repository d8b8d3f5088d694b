package plumeria

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// delayResponses delays the responses to a method until resume is called. The channel is closed when the first one
// arrives.
func delayResponses(t *testing.T, n *network, call byte) (arrived <-chan struct{}, resume func()) {
	first, resumed := make(chan struct{}), make(chan struct{})
	onArrival := sync.OnceFunc(func() { close(first) })
	n.setFilter(func(method byte, answer []byte) []byte {
		if method == call {
			onArrival()
			<-resumed
		}
		return answer
	})
	resume = sync.OnceFunc(func() { close(resumed) })
	t.Cleanup(resume)
	return first, resume
}

// simultaneously makes ten calls, and ensures that all are waiting for the test's lock before any can acquire it.
func simultaneously[T any](t *testing.T, c *cluster, call func(*Client) (T, error)) (calls []*future[T]) {
	n := new(network)
	client := c.connect(t, Config{Dial: n.dial})
	_, resume := delayResponses(t, n, submitCall)
	for range 10 {
		calls = append(calls, start(func() (T, error) { return call(client) }))
	}
	waitForLocalWaiters(t, client, t.Name(), len(calls))
	resume()
	return calls
}

// countTryWinners returns how many simultaneous tries succeed. Each winner releases immediately, as does one final try.
func countTryWinners(t *testing.T, try func(*Client) (*Guard, error)) (winners int) {
	var used atomic.Pointer[Client]
	for _, call := range simultaneously(t, commonCluster(t), func(client *Client) (*Guard, error) {
		used.Store(client)
		guard, err := try(client)
		if err == nil {
			err = guard.Release()
		}
		return guard, err
	}) {
		if _, err := call.get(); err == nil {
			winners++
		} else {
			expect(t, err, ErrInUse, t.Name())
		}
	}
	check(t, must(try(used.Load()))(t).Release())
	return winners
}

func TestOnlyOneOfSeveralConcurrentTriesWins(t *testing.T) {
	for kind, given := range map[string]Caching{"hot": HotCache, "always": AlwaysCache, "never": NeverCache} {
		t.Run(kind, func(t *testing.T) {
			equal(t, countTryWinners(t, func(client *Client) (*Guard, error) {
				return client.TryAcquire(testContext(t), t.Name(), given)
			}), 1)
		})
	}
}

func TestOnlyOneOfSeveralConcurrentLockSetTriesWins(t *testing.T) {
	locks := map[string]Mode{t.Name(): Shared, t.Name() + "/second": Exclusive}
	equal(t, countTryWinners(t, func(client *Client) (*Guard, error) {
		return client.TryAcquireAll(testContext(t), locks)
	}), 1)
}

func TestSimultaneousSharedTriesAllSucceed(t *testing.T) {
	equal(t, countTryWinners(t, func(client *Client) (*Guard, error) {
		return client.TryAcquire(testContext(t), t.Name(), Shared)
	}), 10)
}

func TestSimultaneousCallsWithATimeoutAllSucceed(t *testing.T) {
	equal(t, countTryWinners(t, func(client *Client) (*Guard, error) {
		return client.Acquire(testContext(t), t.Name(), MaxWait(deadline))
	}), 10)
}

// overtaker runs a function once, at the start of the next call that waits.
type overtaker struct{ next atomic.Pointer[func()] }

func (*overtaker) OnUse(Use)       {}
func (*overtaker) OnChange(Change) {}

func (o *overtaker) BeginWait(context.Context, string, UseKind) func(error) {
	if overtake := o.next.Swap(nil); overtake != nil {
		(*overtake)()
	}
	return nil
}

func TestATryFailsIfAConflictingGuardComesAndGoesBeforeItIsQueued(t *testing.T) {
	name, listener := t.Name(), new(overtaker)
	client := commonCluster(t).connect(t, Config{Listener: listener})

	listener.next.Store(new(func() { use(t, client, name, Shared) }))
	expect(t, errorOf(client.TryAcquire(testContext(t), name)), ErrInUse, "in this client")

	listener.next.Store(new(func() { use(t, client, name) }))
	expect(t, errorOf(client.TryAcquire(testContext(t), name, Shared)), ErrInUse, "in this client")

	listener.next.Store(new(func() { use(t, client, name+"/other") }))
	check(t, must(client.TryAcquire(testContext(t), name))(t).Release())
	until(t, "no pending try", client, func(s *session) bool { return len(s.tries) == 0 })
}

func TestAPermitTryFailsOnlyIfItsOwnClientFillsTheSemaphore(t *testing.T) {
	name, listener := t.Name(), new(overtaker)
	client := commonCluster(t).connect(t, Config{Listener: listener})
	semaphore := client.Semaphore(name, 3)
	overtake := func() { check(t, must(semaphore.Acquire(testContext(t)))(t).Release()) }
	must(semaphore.Acquire(testContext(t)))(t)

	listener.next.Store(&overtake)
	expect(t, errorOf(semaphore.WithWeight(2).TryAcquire(testContext(t))), ErrInUse, name)

	listener.next.Store(&overtake)
	check(t, must(semaphore.TryAcquire(testContext(t)))(t).Release())

	listener.next.Store(new(func() { use(t, client, name) }))
	check(t, must(semaphore.WithWeight(2).TryAcquire(testContext(t)))(t).Release())
}

func TestOnlyOneOfSeveralConcurrentJobsRunsEvenIfItFails(t *testing.T) {
	var runs atomic.Int32
	schedule := Schedule{Period: periodMax, RetryAfterFailure: true}
	for _, call := range simultaneously(t, commonCluster(t), func(client *Client) (Once, error) {
		return client.RunOnce(testContext(t), t.Name(), schedule, func(context.Context, Run) error {
			runs.Add(1)
			return errors.New("the job has failed")
		})
	}) {
		once, err := call.get()
		equal(t, once.Ran, err != nil)
		equal(t, once.Done, nil)
	}
	equal(t, runs.Load(), 1)
}

func runEmptyJob(t *testing.T, client *Client, period Period) (JobResult, error) {
	return client.RunJob(testContext(t), Job{Name: t.Name(), Period: period},
		func(context.Context, Run) error { return nil })
}

func TestAPendingJobStillRunsAfterABriefGuard(t *testing.T) {
	listener := new(overtaker)
	client := commonCluster(t).connect(t, Config{Listener: listener})
	listener.next.Store(new(func() { use(t, client, t.Name()) }))
	equal(t, must(runEmptyJob(t, client, Period{time.Now().Add(-time.Hour), time.Now()}))(t).Ran, true)
}

func TestSimultaneousJobsAllFindTheirPeriodDone(t *testing.T) {
	c, period := commonCluster(t), Period{time.Now().Add(-time.Hour), time.Now()}
	must(runEmptyJob(t, c.connect(t, Config{}), period))(t)
	client := c.connect(t, Config{})
	var calls []*future[JobResult]
	for range 100 {
		calls = append(calls, start(func() (JobResult, error) { return runEmptyJob(t, client, period) }))
	}
	for _, call := range calls {
		equal(t, must(call.get())(t).Done != nil, true)
	}
}

func TestAJobThatIsOnlyBeingCheckedFailsNoOtherJob(t *testing.T) {
	name, n, now := t.Name(), new(network), time.Now()
	client := commonCluster(t).connect(t, Config{Dial: n.dial})
	earlier, done, due := Period{now.Add(-2 * time.Hour), now}, Period{now.Add(-time.Hour), now}, Period{now, now.Add(time.Hour)}
	must(runEmptyJob(t, client, done))(t)

	_, resume := delayResponses(t, n, submitCall)
	first := start(func() (JobResult, error) { return runEmptyJob(t, client, earlier) })
	waitForLocalWaiters(t, client, name, 1)
	next := start(func() (JobResult, error) { return runEmptyJob(t, client, due) })
	waitForLocalWaiters(t, client, name, 2)
	resume()

	equal(t, must(first.get())(t).Done != nil, true)
	equal(t, must(next.get())(t).Ran, true)
}

func TestAJobWaitsForALocalHolderThatIsNotAJobRun(t *testing.T) {
	client := commonCluster(t).connect(t, Config{})
	guard := must(client.Acquire(testContext(t), t.Name()))(t)
	job := start(func() (JobResult, error) {
		return runEmptyJob(t, client, Period{time.Now().Add(-time.Hour), time.Now()})
	})
	job.isPendingFor(t, 3*tryWait)
	check(t, guard.Release())
	equal(t, must(job.get())(t).Ran, true)
}
