package plumeria

import (
	"context"
	"fmt"
	"reflect"
	"sync/atomic"
	"testing"
	"time"
)

func expectEvents(t *testing.T, watch *Watch, kinds ...EventKind) {
	t.Helper()
	for _, kind := range kinds {
		equal(t, must(watch.Next(testContext(t)))(t).Kind, kind)
	}
}

func TestL27AFollowerSeesEachLeaderAndAValueIsClearedWithItsAcquisition(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	one, other := c.connect(t, Config{Caching: AlwaysCache}), c.connect(t, Config{})
	leader := must(one.Acquire(ctx, name))(t)
	check(t, leader.Publish(ctx, "10.0.0.1:80"))
	equal(t, must(other.Inspect(ctx, name))(t).Value(), "10.0.0.1:80")
	equal(t, len(must(other.Inspect(ctx, name[:len(name)-1]))(t).Holders), 0)
	watch := other.WatchLock(name)
	expectEvents(t, watch, EventState)
	before := watch.Lock(name)

	use(t, one, name+"/longer")
	expect(t, errorOf(watch.Next(within(t, 20*time.Millisecond))), context.DeadlineExceeded, "")
	candidate := acquiring(t, other, name)
	expectEvents(t, watch, EventWaiting)
	check(t, leader.Release())
	expectEvents(t, watch, EventReleased, EventGranted)
	equal(t, watch.Lock(name).Value(), "")
	next := must(candidate.get())(t)
	check(t, next.Publish(ctx, "10.0.0.2:80"))
	expectEvents(t, watch, EventPublished)
	equal(t, before.Value()+" "+watch.Lock(name).Value(), "10.0.0.1:80 10.0.0.2:80")

	check(t, next.Release())
	expectEvents(t, watch, EventReleased)
	equal(t, len(watch.Locks()), 0)
	expect(t, next.Publish(ctx, "late"), ErrReleased, "")
}

const (
	readLocksCall    = 15
	fetchChangesCall = 16
)

// holderOfTwoPages returns a client that holds 20*64 locks, whose names start with prefix followed by "m".
func holderOfTwoPages(t *testing.T, c *cluster, prefix string) *Client {
	holder := c.connect(t, Config{Caching: NeverCache})
	for set := range 20 {
		locks := map[string]Mode{}
		for i := range 64 {
			locks[fmt.Sprintf("%sm%02d-%02d", prefix, set, i)] = Shared
		}
		must(holder.AcquireAll(testContext(t), locks))(t)
	}
	return holder
}

// positionIn returns the two varints at the end of a page or of fetched changes.
func positionIn(answer []byte) []byte {
	start := len(answer)
	for range 2 {
		start--
		for answer[start-1] >= 0x80 {
			start--
		}
	}
	return answer[start:]
}

func TestL26AMultiPageStateIncludesChangesBetweenPagesExactlyOnce(t *testing.T) {
	c, prefix, ctx := ownCluster(t, 1, nil), t.Name()+"/", testContext(t)
	holder := holderOfTwoPages(t, c, prefix)
	early := must(holder.Acquire(ctx, prefix+"a"))(t)
	must(holder.Acquire(ctx, prefix+"z"))(t)
	pages, resume := make(chan struct{}, 9), make(chan struct{})
	n := network{filter: func(method byte, answer []byte) []byte {
		if method == readLocksCall {
			pages <- struct{}{}
			<-resume
		}
		return answer
	}}
	watch := c.connect(t, Config{Dial: n.dial, Lease: time.Hour}).Watch(prefix)
	state := start(func() (Event, error) { return watch.Next(ctx) })
	<-pages
	// The first page lacks the first two changes, and the second page contains the third.
	check(t, early.Release())
	must(holder.Acquire(ctx, prefix+"b"))(t)
	acquiring(t, c.connect(t, Config{}), prefix+"z")
	waitForLockState(t, holder, prefix+"z", 1, 1)
	close(resume)

	equal(t, must(state.get())(t).Kind, EventState)
	fresh := holder.Watch(prefix)
	expectEvents(t, fresh, EventState)
	equal(t, len(watch.Locks()), 20*64+2)
	equal(t, reflect.DeepEqual(watch.Locks(), fresh.Locks()), true)
	must(holder.Acquire(ctx, prefix+"c"))(t)
	equal(t, must(watch.Next(ctx))(t).Name, prefix+"c")
}

func TestL26APageFromAnotherPrimaryRestartsTheRead(t *testing.T) {
	c, prefix, ctx := ownCluster(t, 1, nil), t.Name()+"/", testContext(t)
	holder := holderOfTwoPages(t, c, prefix)
	early := must(holder.Acquire(ctx, prefix+"a"))(t)
	hasFirstPage, resume := make(chan struct{}), make(chan struct{})
	var pages atomic.Int32
	n := network{filter: func(method byte, answer []byte) []byte {
		if method == readLocksCall {
			switch pages.Add(1) {
			case 1:
				close(hasFirstPage)
				<-resume
			case 2:
				positionIn(answer)[0] ^= 1 // The successor has another watch number.
			}
		} else if method == fetchChangesCall && pages.Load() == 2 {
			return append([]byte{0, 0, 0}, positionIn(answer)...) // The deposed primary knows of no changes.
		}
		return answer
	}}
	watch := c.connect(t, Config{Dial: n.dial, Lease: time.Hour}).Watch(prefix)
	state := start(func() (Event, error) { return watch.Next(ctx) })
	<-hasFirstPage
	// The two locks are never held together.
	check(t, early.Release())
	must(holder.Acquire(ctx, prefix+"z"))(t)
	close(resume)

	equal(t, must(state.get())(t).Kind, EventState)
	equal(t, len(watch.Lock(prefix+"a").Holders), 0)
	equal(t, len(watch.Lock(prefix+"z").Holders), 1)
}

func TestL26AWatchRereadsTheStateAfterAServerRestart(t *testing.T) {
	c := ownCluster(t, 1, nil)
	client := c.connect(t, Config{Lease: time.Hour})
	watch := client.Watch("")
	expectEvents(t, watch, EventState)
	c.kill(0)
	check(t, c.start(0))
	guard := must(client.Acquire(testContext(t), "lock"))(t)
	expectEvents(t, watch, EventState)
	equal(t, watch.Lock("lock").Holders[0].Token, guard.Token())
}

func TestAWatchThatIsPolledReportsAnOutage(t *testing.T) {
	c := ownCluster(t, 1, nil)
	watch := c.connect(t, Config{Lease: 2 * time.Second}).Watch("")
	expectEvents(t, watch, EventState)
	c.kill(0)
	eventually(t, "the silence", func() bool {
		event, _ := watch.Next(within(t, time.Millisecond))
		return event.Kind == EventSilent
	})
}

func TestHundredsOfWatchesAllWaitAtThePrimaryAndGetTheChange(t *testing.T) {
	client, ctx := commonCluster(t).connect(t, Config{}), testContext(t)
	var events []*future[Event]
	var watches [300]*Watch
	next := func(watch *Watch) *future[Event] { return start(func() (Event, error) { return watch.Next(ctx) }) }
	for i := range watches {
		watches[i] = client.WatchLock(t.Name())
		events = append(events, next(watches[i]))
	}
	for i, watch := range watches {
		equal(t, must(events[i].get())(t).Kind, EventState)
		events[i] = next(watch)
	}
	until(t, "all fetches", client, func(s *session) bool { return s.link != nil && len(s.link.fetches) == len(watches) })
	use(t, client, t.Name())
	for _, event := range events {
		equal(t, must(event.get())(t).Kind, EventGranted)
	}
}
