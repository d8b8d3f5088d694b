package plumeria

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"
)

// recorder is a listener that writes one line for each event.
type recorder struct {
	lines
	// The latest Use for each name and outcome.
	uses sync.Map
	// If not nil, runs before each event is recorded.
	before func()
}

func (r *recorder) OnUse(use Use) {
	r.uses.Store(use.Name+" "+string(use.Outcome), use)
	r.OnChange(Change(fmt.Sprint(use.Kind, " ", use.Name[strings.LastIndex(use.Name, "/")+1:], " ", use.Outcome)))
}

func (r *recorder) OnChange(change Change) {
	if r.before != nil {
		r.before()
	}
	r.logf("%s", change)
}

// expect waits until exactly these events have been recorded since it was last called.
func (r *recorder) expect(t *testing.T, events ...string) {
	t.Helper()
	eventually(t, fmt.Sprint(events), func() bool { return r.count("\n") >= len(events) })
	r.mu.Lock()
	defer r.mu.Unlock()
	equal(t, r.text, strings.Join(events, "\n")+"\n")
	r.text = ""
}

func TestC15EachAcquisitionIsReportedOnceWithItsOutcome(t *testing.T) {
	var events recorder
	client, ctx, p := commonCluster(t).connect(t, Config{Listener: &events}), testContext(t), t.Name()+"/"
	events.expect(t, "connected")

	guard := must(client.Acquire(ctx, p+"a"))(t)
	expect(t, errorOf(client.TryAcquire(ctx, p+"a")), ErrInUse, "")
	expect(t, errorOf(client.Acquire(within(t, 100*time.Millisecond), p+"a")), context.DeadlineExceeded, "")
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	expect(t, errorOf(client.Acquire(cancelled, p+"a")), context.Canceled, "")
	check(t, guard.Release())
	check(t, guard.Release())
	events.expect(t, "lock a timeout", "lock a timeout", "lock a cancelled", "lock a released")
	timeout, _ := events.uses.Load(p + "a timeout")
	released, _ := events.uses.Load(p + "a released")
	if timeout, released := timeout.(Use), released.(Use); timeout.Wait < 50*time.Millisecond || timeout.Hold != 0 ||
		released.Wait <= 0 || released.Hold < timeout.Wait {
		t.Fatal(timeout, released)
	}

	equal(t, use(t, client, p+"cached", AlwaysCache), use(t, client, p+"cached", AlwaysCache))
	check(t, must(client.AcquireAll(ctx, map[string]Mode{p + "b": Shared, p + "c": Exclusive}))(t).Release())
	check(t, must(client.Semaphore(p+"d", 1).Acquire(ctx))(t).Release())
	events.expect(t, "lock cached released", "lock cached released", "lock b released", "lock c released", "permit d released")

	ticket := must(must(client.Acquire(ctx, p+"e"))(t).Transfer(time.Hour))(t)
	ticket = must(must(client.Claim(ctx, ticket))(t).Transfer(time.Hour))(t)
	equal(t, must(client.CancelTicket(ctx, ticket))(t), true)
	expect(t, errorOf(client.Claim(ctx, ticket)), ErrTicketSpent, "")
	events.expect(t, "lock e transferred", "lock e transferred", "lock e error")

	schedule, idle := Schedule{Period: periodMax}, func(context.Context, Run) error { return nil }
	must(client.RunOnce(ctx, p+"f", schedule, func(context.Context, Run) error {
		return errorOf(client.RunOnce(ctx, p+"f", schedule, idle))
	}))(t)
	must(client.RunOnce(ctx, p+"f", schedule, idle))(t)
	events.expect(t, "run f skipped", "run f released", "run f skipped")

	guard = must(client.Acquire(ctx, p+"g", MaxHold(time.Nanosecond)))(t)
	expect(t, guard.Release(), ErrLost, "")
	check(t, client.Close())
	equal(t, events.text, "lock g lost\nclosed\n")
}

func TestC15TheListenerFollowsAnOutageAndTheLossOfTheSession(t *testing.T) {
	var events recorder
	client, name := commonCluster(t).connectPartitionable(t, Config{Listener: &events}), t.Name()+"/a"
	guard := must(client.Acquire(testContext(t), name))(t)
	client.cut(t)
	events.expect(t, "connected", "disconnected")
	client.suspend(t)
	expect(t, guard.Release(), ErrLost, "")
	expect(t, errorOf(client.Acquire(within(t, 20*time.Millisecond), name)), ErrUnavailable, "")
	client.resume(t)
	check(t, client.loseSession(testContext(t)))
	events.expect(t, "suspended", "lock a lost", "lock a unavailable", "connected", "resumed", "lost")
}

type panickingTracer struct{ *recorder }

func (panickingTracer) BeginWait(_ context.Context, name string, _ UseKind) func(error) {
	if strings.HasSuffix(name, "begin") {
		panic("thrown")
	}
	return func(error) { panic("thrown") }
}

func TestC15AListenerThatPanicsOrBlocksBreaksNoAcquisition(t *testing.T) {
	var log lines
	calls, isBlocked, unblock := 0, make(chan struct{}), make(chan struct{})
	events := &recorder{before: func() {
		switch calls++; calls {
		case 1:
			panic("thrown")
		case 2:
			runtime.Goexit()
		case 3:
			close(isBlocked)
			<-unblock
		}
	}}
	client := commonCluster(t).connect(t, Config{Listener: panickingTracer{events}, Logf: log.logf, Caching: AlwaysCache})
	use(t, client, t.Name()+"/begin")
	use(t, client, t.Name()+"/end")
	<-isBlocked
	for range eventsMax + 10 {
		use(t, client, t.Name()+"/end")
	}
	check(t, client.Close())
	log.await(t, "is closed")
	equal(t, log.count("the listener panicked: thrown"), 1)
	equal(t, log.count("dropping events"), 1)
	close(unblock)
	eventually(t, "the queued events", func() bool { return events.count("released") == eventsMax+1 })
}

func BenchmarkCachedUse(b *testing.B) {
	c := must(newCluster(1, nil))(b)
	defer c.stop()
	for name, listener := range map[string]Listener{"plain": nil, "listener": idleListener{}} {
		b.Run(name, func(b *testing.B) {
			client := c.connect(b, Config{Caching: AlwaysCache, Listener: listener})
			defer client.Close()
			b.ReportAllocs()
			b.ResetTimer()
			for i := 0; i < b.N; i++ {
				guard, err := client.Acquire(context.Background(), name)
				if err != nil || guard.Release() != nil {
					b.Fatal("the use has failed: ", err)
				}
			}
			b.StopTimer()
		})
	}
}

type idleListener struct{}

func (idleListener) OnUse(Use)       {}
func (idleListener) OnChange(Change) {}
