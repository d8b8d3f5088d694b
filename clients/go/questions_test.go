package plumeria

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// reportsInUse reports whether the client would tell a try in this mode that the lock is in use.
func reportsInUse(client *Client, name string, mode Mode) bool {
	s := client.current.Load()
	s.enter()
	defer s.mu.Unlock()
	return len(s.answer([]wire.Question{{Number: 1, Session: s.id, Name: name, Mode: mode.wire()}})) == 1
}

func TestL45ATryOnALockInUseSubmitsNoRequest(t *testing.T) {
	c, name, n := commonCluster(t), t.Name(), new(network)
	must(c.connect(t, Config{}).Acquire(testContext(t), name))(t)
	for _, locks := range []map[string]Mode{{name: Shared}, {name: Exclusive, name + "/free": Exclusive}} {
		client, counts := c.connect(t, Config{Dial: n.dial}), countResponses(n)
		// On a busy machine, the answer can arrive after the try has stopped waiting for it.
		eventually(t, "a try without a request", func() bool {
			submissions := counts[submitCall].Load()
			expect(t, errorOf(client.TryAcquireAll(testContext(t), locks)), ErrInUse, name)
			return counts[submitCall].Load() == submissions
		})
	}
}

func TestAClientAsksBeforeATryUnlessItsLastTriesHaveSucceeded(t *testing.T) {
	n := new(network)
	client, counts := commonCluster(t).connect(t, Config{Dial: n.dial}), countResponses(n)
	tryFreeLocks := func(from, to int) {
		for i := from; i < to; i++ {
			must(client.TryAcquire(testContext(t), fmt.Sprint(t.Name(), i)))(t)
		}
	}
	tryFreeLocks(0, 20)
	before := counts[inUseCall].Load()
	equal(t, before <= successesToSkip, true)
	expect(t, errorOf(client.TryAcquire(testContext(t), t.Name()+"0")), ErrInUse, t.Name())
	tryFreeLocks(20, 28)
	equal(t, counts[inUseCall].Load() > before, true)
}

func TestL45AQueuedTryKeepsAskingUntilTheLockIsReportedInUse(t *testing.T) {
	c, name, n := commonCluster(t), t.Name(), new(network)
	must(c.connect(t, Config{}).Acquire(testContext(t), name))(t)
	client := c.connect(t, Config{Dial: n.dial})
	var answers atomic.Int32
	n.setFilter(func(method byte, answer []byte) []byte {
		if method == inUseCall && answers.Add(1) < 3 {
			return []byte{0, 0}
		}
		return answer
	})
	eventually(t, "a try that ends with its third answer", func() bool {
		answers.Store(0)
		expect(t, errorOf(client.TryAcquire(testContext(t), name)), ErrInUse, name)
		waitForLockState(t, client, name, 1, 0)
		return answers.Load() == 3
	})
}

func TestL45OnlyAValidGuardThatConflictsIsInUse(t *testing.T) {
	clock, name := new(shiftedClock), t.Name()
	client := commonCluster(t).connect(t, Config{Caching: AlwaysCache, Lease: time.Hour, clock: clock.read})
	use(t, client, name)
	equal(t, reportsInUse(client, name, Exclusive), false)

	first := must(client.Acquire(testContext(t), name, Shared, MaxHold(time.Minute)))(t)
	use(t, client, name, Shared)
	equal(t, reportsInUse(client, name, Exclusive), true)
	equal(t, reportsInUse(client, name, Shared), false)

	// The timer for the maximum hold time has not fired yet.
	clock.mono.Add(int64(time.Minute))
	equal(t, reportsInUse(client, name, Exclusive), false)
	expect(t, first.Release(), ErrLost, "maximum hold")

	must(client.Acquire(testContext(t), name))(t).ValidFor()
	equal(t, reportsInUse(client, name, Shared), true)
	clock.wall.Add(int64(2 * time.Hour))
	equal(t, reportsInUse(client, name, Shared), false)
	// Otherwise Close would wait for the guarantee.
	clock.mono.Add(int64(2 * time.Hour))
}

func TestL45AJobUsesItsLockOnlyWhileItsWorkRuns(t *testing.T) {
	c, name, n := commonCluster(t), t.Name(), new(network)
	client, answers := c.connect(t, Config{Dial: n.dial}), make(chan bool, 4)
	n.setFilter(func(method byte, answer []byte) []byte {
		if method == beginRunCall || method == endRunCall {
			answers <- reportsInUse(client, name, Exclusive)
		}
		return answer
	})
	failure := errors.New("the job has failed")
	_, err := client.RunOnce(testContext(t), name, Schedule{Period: periodMax}, func(context.Context, Run) error {
		answers <- reportsInUse(client, name, Exclusive)
		return failure
	})
	equal(t, errors.Is(err, failure), true)
	equal(t, fmt.Sprint(<-answers, <-answers, <-answers, <-answers), "false false true false")
}

func TestL45ALockIsNotInUseWhileItsRevokeHookRuns(t *testing.T) {
	c, name, answers := commonCluster(t), t.Name(), make(chan bool, 1)
	var holder atomic.Pointer[Client]
	holder.Store(c.connect(t, Config{Caching: AlwaysCache, OnRevoke: func(context.Context, *Revocation) error {
		answers <- reportsInUse(holder.Load(), name, Exclusive)
		return nil
	}}))
	use(t, holder.Load(), name)
	use(t, c.connect(t, Config{}), name)
	equal(t, <-answers, false)
}

func TestL45ALockIsNotReportedInUseAfterItsRelease(t *testing.T) {
	c, name, n := commonCluster(t), t.Name(), new(network)
	client := c.connect(t, Config{Dial: n.dial, Caching: NeverCache})
	var yeses atomic.Int32
	n.setFilter(func(method byte, answer []byte) []byte {
		if method == inUseCall && bytes.Equal(answer, []byte{0, 1}) {
			yeses.Add(1)
		}
		return answer
	})
	for _, caching := range []Caching{AlwaysCache, NeverCache} {
		holder := c.connect(t, Config{Caching: caching})
		// On a busy machine, the try can give up before the lock has changed hands.
		eventually(t, "a try that succeeds", func() bool {
			check(t, holder.Do(testContext(t), name, func(context.Context, *Guard) error { return nil }))
			guard, err := client.TryAcquire(testContext(t), name)
			equal(t, yeses.Load(), 0)
			return err == nil && guard.Release() == nil
		})
	}
}

func TestL45ATryReturnsEvenIfTheHolderIsSilent(t *testing.T) {
	c, name, n := commonCluster(t), t.Name(), &network{filter: withoutNotices}
	must(c.connect(t, Config{Dial: n.dial}).Acquire(testContext(t), name))(t)
	client := c.connect(t, Config{})
	err := errorOf(client.TryAcquire(testContext(t), name))
	expect(t, err, ErrInUse, name)
	equal(t, errors.Is(err, context.DeadlineExceeded), false)
	waitForLockState(t, client, name, 1, 0)
}

func TestL45AClaimSkipsTheInUseCheck(t *testing.T) {
	c, n := commonCluster(t), new(network)
	client, counts := c.connect(t, Config{Dial: n.dial}), countResponses(n)
	ticket := park(t, client)
	holder := c.connect(t, Config{})
	equal(t, must(holder.TryAcquire(testContext(t), t.Name(), Ticket(ticket)))(t).IsClaimed(), true)
	expect(t, errorOf(client.Claim(testContext(t), ticket, MaxWait(0))), ErrTicketSpent, "")
	equal(t, counts[inUseCall].Load(), 0)
}
