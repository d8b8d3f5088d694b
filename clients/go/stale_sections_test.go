package plumeria

import (
	"context"
	"testing"
	"time"
)

// How long a test waits to check that something does not happen.
const quietTime = 200 * time.Millisecond

// outageClient can lose its lease while the server keeps its session.
type outageClient struct {
	*Client
	clock shiftedClock
	lines lines
}

func (c *cluster) connectForOutage(t *testing.T, config Config) *outageClient {
	client := new(outageClient)
	config.Lease, config.clock, config.Logf = time.Hour, client.clock.read, client.lines.logf
	client.Client = c.connect(t, config)
	return client
}

// outage expires the lease on the client side, and waits until it is valid again.
func (c *outageClient) outage(t *testing.T) {
	until(t, "all answers", c.Client,
		func(s *session) bool { return s.link != nil && len(s.link.keepAliveSendTimes) == 0 })
	c.clock.mono.Add(int64(time.Hour))
	until(t, "a renewal", c.Client, func(s *session) bool { return s.isLive })
}

// startSection starts a critical section that returns its token.
func startSection(ctx context.Context, client *Client, name string, options ...Option) *future[uint64] {
	return start(func() (token uint64, err error) {
		err = client.Do(ctx, name, func(_ context.Context, guard *Guard) error {
			token = guard.Token()
			return nil
		}, options...)
		return token, err
	})
}

func TestC11AManualAcquireAndANestedSectionPassOnlyForTheirOwnLocksInASet(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	one, other := c.connectForOutage(t, Config{}), c.connect(t, Config{})
	set := map[string]Mode{name + "/bare": Exclusive, name + "/nested": Shared, name + "/kept": Exclusive}
	expect(t, one.DoAll(ctx, set, func(_ context.Context, lost *Guard) error {
		one.outage(t)
		expectIncrease(t, lost.Token(), use(t, one.Client, name+"/bare"))
		check(t, one.Do(ctx, name+"/nested", func(_ context.Context, nested *Guard) error {
			expectIncrease(t, lost.Token(), nested.Token())
			return nil
		}))
		expect(t, errorOf(other.TryAcquire(ctx, name+"/kept")), ErrInUse, "")
		return nil
	}), ErrLost, "")
	use(t, other, name+"/kept")
	for _, passed := range []string{"/bare", "/nested"} {
		one.lines.await(t, passed+`": a critical section that lost the lock`)
	}
	equal(t, one.lines.count("may overlap with the"), 2)
}

func TestC11APossiblyNestedSectionWithoutADeadlineFailsAfterALease(t *testing.T) {
	client, name, ctx := commonCluster(t).connect(t, Config{Lease: time.Hour}), t.Name(), testContext(t)
	_, stop := startBlockedWork(t, client, name)
	earlier := startSection(context.Background(), client, name)
	waitForLocalWaiters(t, client, name, 1)
	// Expire the lease now, and make the client use a shorter one from here on.
	const lease = 3 * time.Second
	s := client.current.Load()
	s.enter()
	s.lease.length, s.lease.start.mono = lease, s.now.mono-lease
	s.mu.Unlock()
	began := time.Now()
	withDeadline := startSection(ctx, client, name)
	token, err := startSection(context.Background(), client, name).get()
	equal(t, token, 0)
	expect(t, err, ErrInUse, "from outside it")
	equal(t, time.Since(began) >= lease, true)
	earlier.isPendingFor(t, quietTime)
	withDeadline.isPendingFor(t, quietTime)
	expect(t, stop(), ErrLost, "")
	for _, waiting := range []*future[uint64]{earlier, withDeadline} {
		// On a busy machine, the short lease can expire again during a critical section.
		token, _ = waiting.get()
		expectIncrease(t, 0, token)
	}
}

func TestC11CloseWaitsForAStaleSectionWhoseLockIsStillHeld(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	one, other := c.connectForOutage(t, Config{}), c.connect(t, Config{})
	_, stop := startBlockedWork(t, one.Client, name)
	_, stopPassed := startBlockedWork(t, one.Client, name+"/passed")
	defer stopPassed()
	entered, closes := make(chan struct{}), make(chan struct{})
	closing := start(func() (_ any, err error) {
		one.Do(context.Background(), name+"/closing", func(context.Context, *Guard) error {
			close(entered)
			<-closes
			err = one.Close()
			return nil
		})
		return nil, err
	})
	<-entered
	one.outage(t)
	use(t, one.Client, name+"/passed")
	close(closes)
	waiting := acquiring(t, other, name)
	waiting.isPendingFor(t, quietTime)
	expect(t, stop(), ErrLost, "")
	must(closing.get())(t)
	must(waiting.get())(t)
}
