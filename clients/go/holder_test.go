package plumeria

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"
)

func TestAnExpiredMaxWaitNamesTheHolder(t *testing.T) {
	cluster, name := commonCluster(t), t.Name()
	holder, client := cluster.connect(t, Config{Name: "the\nholder"}), cluster.connect(t, Config{})
	must(holder.Acquire(testContext(t), name+"/b"))(t)
	must(holder.Acquire(testContext(t), name+"/a", Shared))(t)
	must(holder.Semaphore(name, 2).Acquire(testContext(t)))(t)
	must(holder.Semaphore(name, 2).Acquire(testContext(t)))(t)

	const wait = 200 * time.Millisecond
	set := map[string]Mode{name + "/a": Shared, name + "/b": Shared, name + "/c": Exclusive}
	waits := map[string]func() error{
		"the holder is": func() error { return errorOf(client.Acquire(testContext(t), name+"/b", MaxWait(wait))) },
		fmt.Sprintf("the holder of %q is", name+"/b"): func() error {
			return errorOf(client.AcquireAllWith(testContext(t), set, MaxWait(wait)))
		},
		"the holders include": func() error {
			return errorOf(client.Semaphore(name, 2).WithMaxWait(wait).Acquire(testContext(t)))
		},
	}
	for subject, acquire := range waits {
		var err *Error
		// On a busy host, the lookup can time out.
		eventually(t, "a holder", func() bool { return errors.As(acquire(), &err) && err.Holder != nil })
		equal(t, err.Holder.PID, os.Getpid())
		expect(t, err, ErrInUse, "; "+subject+" the?holder (host ")
	}

	for _, err := range []error{
		errorOf(client.TryAcquire(testContext(t), name+"/b")),
		errorOf(client.Acquire(within(t, wait), name+"/b")),
		errorOf(client.Acquire(within(t, wait), name+"/b", MaxWait(time.Hour))),
	} {
		equal(t, err.(*Error).Holder, nil)
	}
}

func TestASemaphoreListsItsPermitsAcrossPages(t *testing.T) {
	client, name := commonCluster(t).connect(t, Config{}), t.Name()
	const holders = 1100
	must(client.Semaphore(name+"/longer", 1).Acquire(testContext(t)))(t)
	var permits []*future[*Permit]
	for range holders + 1 {
		permits = append(permits, start(func() (*Permit, error) {
			return client.Semaphore(name, 2*holders).WithWeight(2).Acquire(t.Context())
		}))
	}
	var state SemaphoreState
	eventually(t, "a waiter", func() bool {
		state = must(client.InspectSemaphore(testContext(t), name))(t)
		return len(state.Waiters) > 0
	})
	equal(t, len(state.Holders)+len(state.Waiters), len(permits))
	equal(t, state.Holders[holders-1].Slot, holders-1)
	equal(t, state.Waiters[0].Slot, -1)
	equal(t, state.Waiters[0].Weight, 2)
}

func TestALostPermitIsNotCalledALock(t *testing.T) {
	client := commonCluster(t).connect(t, Config{})
	permit := must(client.Semaphore(t.Name(), 1).WithMaxHold(time.Millisecond).Acquire(testContext(t)))(t)
	waitUntilDone(t, permit.Context())
	expect(t, permit.Err(), ErrLost, "the permit is lost")
}

func TestOnlyRapidlyRepeatedRejectionsOfTheSameLockAreThrottled(t *testing.T) {
	var refused refusals
	began := time.Now()
	at := func(microseconds time.Duration) time.Time { return began.Add(microseconds * time.Microsecond) }
	equal(t, refused.delayAfterRefusal("a", at(0)), 0)
	equal(t, refused.delayAfterRefusal("b", at(100)), 0)
	equal(t, refused.delayAfterRefusal("a", at(200)), refusalPause)
	equal(t, refused.delayAfterRefusal("a", at(1400)), refusalPause)
	equal(t, refused.delayAfterRefusal("a", at(3400)), 0)
}
