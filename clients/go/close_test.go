package plumeria

import (
	"context"
	"testing"
	"time"
)

func TestC5CloseWaitsForWorkThatOutlivesTheHookThatStartedIt(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var client *Client
	entered, stops := make(chan context.Context, 1), make(chan struct{})
	client = c.connect(t, Config{Lease: time.Hour, FlushTimeout: deadline, OnRevoke: func(ctx context.Context, _ *Revocation) error {
		hasPermit := make(chan struct{})
		go client.Semaphore(name, 1).Do(context.WithoutCancel(ctx), func(ctx context.Context, _ *Permit) error {
			entered <- ctx
			close(hasPermit)
			<-stops
			return nil
		})
		<-hasPermit
		return nil
	}})
	other := c.connect(t, Config{})
	use(t, client, name)
	closing := start(func() (any, error) { return nil, client.Close() })
	waitUntilDone(t, <-entered)
	expect(t, errorOf(other.Semaphore(name, 1).TryAcquire(testContext(t))), ErrInUse, "")
	close(stops)
	must(closing.get())(t)
	must(other.Semaphore(name, 1).Acquire(testContext(t)))(t)
}

func TestCloseEndsAGuardThatAnEarlierHookHasKept(t *testing.T) {
	c, name := commonCluster(t), t.Name()
	var client *Client
	kept := make(chan *Guard, 1)
	client = c.connect(t, Config{OnRevoke: func(ctx context.Context, r *Revocation) error {
		if r.Name != name {
			return nil
		}
		guard, err := client.Acquire(ctx, name+"/kept")
		if err == nil {
			kept <- guard
		}
		return err
	}})
	use(t, client, name, NeverCache)
	guard := <-kept
	until(t, "the end of the hook", client, func(s *session) bool { return s.flushers == 0 })
	check(t, client.Close())
	expect(t, guard.Err(), ErrClosed, "")
}

// Otherwise, a release between the two steps would let the next acquisition reuse the token (C3).
func TestFenceReadsTheTokenBeforeItChecksTheGuard(t *testing.T) {
	client := commonCluster(t).connect(t, Config{})
	guard := must(client.Acquire(testContext(t), t.Name()))(t)
	check(t, guard.Release())
	expect(t, errorOf(guard.presentedRows()), ErrReleased, "")
	equal(t, guard.isTokenRead, true)
}

func TestC5CloseInsideWorkWaitsOnlyForOtherWork(t *testing.T) {
	c, name, ctx := commonCluster(t), t.Name(), testContext(t)
	client, other := c.connect(t, Config{Lease: time.Hour}), c.connect(t, Config{})
	otherWork, stop := startBlockedWork(t, client, name+"/other")
	var closeError error
	closing := start(func() (any, error) {
		return nil, client.Do(ctx, name, func(context.Context, *Guard) error {
			return client.Semaphore(name, 1).Do(ctx, func(context.Context, *Permit) error {
				closeError = client.Close()
				return nil
			})
		})
	})
	waitUntilDone(t, otherWork)
	closing.isPendingFor(t, 200*time.Millisecond)
	expect(t, stop(), ErrClosed, "")
	expect(t, errorOf(closing.get()), ErrLost, "")
	check(t, closeError)
	use(t, other, name)
	must(other.Semaphore(name, 1).Acquire(ctx))(t)
}

func TestC5WorkCanCallCloseWhileAnotherCloseWaitsForIt(t *testing.T) {
	client := commonCluster(t).connect(t, Config{Lease: time.Hour})
	expect(t, client.Do(testContext(t), t.Name(), func(ctx context.Context, _ *Guard) error {
		go client.Close()
		waitUntilDone(t, ctx)
		check(t, client.Close())
		return nil
	}), ErrLost, "")
}
