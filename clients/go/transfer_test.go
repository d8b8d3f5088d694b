package plumeria

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/testhook"
)

// The call that carries transfers and claims.
const ticketsCall = 100

func park(t *testing.T, client *Client) string {
	t.Helper()
	return must(must(client.Acquire(testContext(t), t.Name()))(t).Transfer(time.Hour))(t)
}

func startClaim(ctx context.Context, client *Client, ticket string) *future[*Guard] {
	return start(func() (*Guard, error) { return client.Claim(ctx, ticket) })
}

func waitForClaim(t *testing.T, client *Client) {
	t.Helper()
	until(t, "a claim", client, func(s *session) bool { return len(s.claims) > 0 })
}

func waitUntilEmpty(t *testing.T, client *Client) {
	t.Helper()
	until(t, "an empty client", client, func(s *session) bool { return len(s.locks)+len(s.claims)+len(s.transfers) == 0 })
	waitForLockState(t, client, t.Name(), 0, 0)
}

// delayTickets holds back the responses to transfers and claims until resume is called. arrived is cancelled when the
// first one arrives.
func (n *network) delayTickets(t *testing.T) (arrived context.Context, resume func()) {
	arrived, arrive := context.WithCancel(context.Background())
	resumed, resume := context.WithCancel(testContext(t))
	n.setFilter(func(method byte, answer []byte) []byte {
		if method == ticketsCall {
			arrive()
			<-resumed.Done()
		}
		return answer
	})
	return arrived, resume
}

func TestATransferEndsTheGuardAndThenRunsTheHookUntilItSucceeds(t *testing.T) {
	var guard *Guard
	var client *Client
	var calls atomic.Int32
	client = commonCluster(t).connect(t, Config{OnRevoke: func(ctx context.Context, r *Revocation) error {
		state, err := client.Inspect(ctx, r.Name)
		if err != nil || state.Holders[0].Token != r.Token || guard.Context().Err() == nil {
			t.Errorf("the hook sees %v, %v, %v", state, err, guard.Err())
		}
		if calls.Add(1) == 1 {
			return errors.New("the store is down")
		}
		return nil
	}})
	guard = must(client.Acquire(testContext(t), t.Name()))(t)
	ticket := must(guard.Transfer(time.Hour))(t)
	equal(t, calls.Load(), 2)
	expect(t, errorOf(guard.Transfer(time.Hour)), ErrReleased, "transfer ticket")
	claimed := must(client.Claim(testContext(t), ticket))(t)
	check(t, guard.Release())
	check(t, claimed.Publish(testContext(t), "still held"))
	expectIncrease(t, guard.Token(), claimed.Token())
}

func TestATransferWhoseHookKeepsFailingBecomesARelease(t *testing.T) {
	var isRepaired atomic.Bool
	hook := func(context.Context, *Revocation) error {
		if !isRepaired.Load() {
			return errors.New("the store is down")
		}
		return nil
	}
	client := commonCluster(t).connect(t, Config{Lease: 8 * time.Second, extraTimeout: 1, OnRevoke: hook})
	ticket, err := must(client.Acquire(testContext(t), t.Name()))(t).Transfer(time.Hour)
	expect(t, err, ErrLost, "revoke hook")
	equal(t, ticket, "")
	isRepaired.Store(true)
	waitUntilEmpty(t, client)
}

func TestATransferOfAForcedLockReportsTheLoss(t *testing.T) {
	c, n := commonCluster(t), network{filter: withoutNotices}
	client := c.connect(t, Config{Dial: n.dial})
	guard := must(client.Acquire(testContext(t), t.Name()))(t)
	c.force(t, forceRelease, t.Name(), guard.Token(), 0)
	expect(t, errorOf(guard.Transfer(time.Hour)), ErrLost, "force")
	guard.Release()
	waitUntilEmpty(t, client)
}

func TestAJobCannotTransferAndAClaimCannotShare(t *testing.T) {
	client := ownCluster(t, 1, nil).connect(t, Config{})
	_, err := client.RunOnce(testContext(t), t.Name(), Schedule{Period: time.Hour},
		func(_ context.Context, run Run) error {
			return errorOf(run.Guard.Transfer(time.Hour))
		})
	expect(t, err, ErrInvalid, "run-once")
	ticket := park(t, client)
	expect(t, errorOf(client.Claim(testContext(t), ticket, Shared)), ErrInvalid, "exclusive")
	expect(t, errorOf(client.Claim(testContext(t), ticket, MaxHold(0))), ErrInvalid, "omit it")
	expect(t, must(client.Claim(testContext(t), ticket, MaxHold(time.Nanosecond)))(t).Release(),
		ErrLost, "maximum hold")
}

func TestTheGrantOfACancelledClaimGoesToItsRetryOrIsReleased(t *testing.T) {
	var n network
	client := commonCluster(t).connect(t, Config{Dial: n.dial})
	for _, retries := range []bool{false, true} {
		ticket := park(t, client)
		arrived, resume := n.delayTickets(t)
		expect(t, errorOf(client.Claim(arrived, ticket)), context.Canceled, "")
		if retries {
			retry := startClaim(testContext(t), client, ticket)
			waitForClaim(t, client)
			resume()
			check(t, must(retry.get())(t).Release())
		}
		resume()
		waitUntilEmpty(t, client)
		expect(t, errorOf(client.Claim(testContext(t), ticket)), ErrTicketSpent, "used")
	}
}

func TestACancelledClaimIsNotRepeatedOnTheNextConnection(t *testing.T) {
	var n network
	client := commonCluster(t).connect(t, Config{Dial: n.dial})
	ticket := park(t, client)
	n.reset(true)
	until(t, "no link", client, func(s *session) bool { return s.link == nil })
	ctx, cancel := context.WithCancel(testContext(t))
	first := startClaim(ctx, client, ticket)
	until(t, "a request that gets lost", client, func(s *session) bool {
		s.outbox.resendQueue = s.outbox.take(false)
		return len(s.outbox.resendQueue) > 0
	})
	cancel()
	expect(t, errorOf(first.get()), context.Canceled, "")
	n.reset(false)
	until(t, "the cancel", client, func(s *session) bool { return len(s.locks) == 0 })

	// This time the cluster executes the claim, but the response is lost.
	waitForLockState(t, client, t.Name(), 1, 0)
	executed, execute := context.WithCancel(testContext(t))
	returned, hasReturned := context.WithCancel(testContext(t))
	defer execute()
	n.setFilter(func(method byte, answer []byte) []byte {
		if method != ticketsCall {
			return answer
		}
		execute()
		<-returned.Done()
		return nil
	})
	expect(t, errorOf(client.Claim(executed, ticket)), context.Canceled, "")
	hasReturned()
	waitUntilEmpty(t, client)
}

func TestAClaimIsSentAgainAfterAnUnknownGrant(t *testing.T) {
	var n network
	client := commonCluster(t).connect(t, Config{Dial: n.dial})
	ticket := park(t, client)
	check(t, must(client.Claim(testContext(t), ticket))(t).Release())
	var claims atomic.Int32
	n.setFilter(func(method byte, answer []byte) []byte {
		if method == ticketsCall && claims.Add(1) == 1 {
			// Ok(Outcomes([AlreadyHeld(9, Exclusive)]))
			return []byte{0, 2, 1, 5, 9, 1}
		}
		return answer
	})
	expect(t, errorOf(client.Claim(testContext(t), ticket)), ErrTicketSpent, "")
	equal(t, claims.Load() > 1, true)
}

func TestAClaimThatEndsBeforeItIsSentKeepsItsTicket(t *testing.T) {
	var n network
	c := commonCluster(t)
	client := c.connect(t, Config{Dial: n.dial})
	ticket := park(t, client)
	n.reset(true)
	until(t, "no link", client, func(s *session) bool { return s.link == nil })
	expect(t, errorOf(client.Claim(within(t, 10*time.Millisecond), ticket)), context.DeadlineExceeded, "")
	waiting := startClaim(testContext(t), client, ticket)
	waitForClaim(t, client)
	go client.Close()
	expect(t, errorOf(waiting.get()), ErrClosed, "")
	n.reset(false)
	check(t, client.Close())
	must(c.connect(t, Config{}).Claim(testContext(t), ticket))(t)
}

func TestAClaimsSectionWaitsForAStaleSection(t *testing.T) {
	client := commonCluster(t).connect(t, Config{})
	var ticket string
	work := func(context.Context, *Guard) error { return nil }
	expect(t, client.Do(testContext(t), t.Name(), func(context.Context, *Guard) error {
		check(t, client.loseSession(testContext(t)))
		ticket = park(t, client)
		ctx := within(t, 200*time.Millisecond)
		section := start(func() (any, error) { return nil, client.DoClaim(ctx, ticket, work) })
		expect(t, errorOf(section.get()), context.DeadlineExceeded, "")
		return nil
	}), ErrLost, "")
	check(t, client.DoClaim(testContext(t), ticket, work))
}

func TestOnlyAFailedTransferCancelsTheWorksContext(t *testing.T) {
	c := commonCluster(t)
	client := c.connect(t, Config{})
	check(t, client.Do(testContext(t), t.Name(), func(ctx context.Context, guard *Guard) error {
		own := guard.Context()
		ticket := must(guard.Transfer(time.Hour))(t)
		equal(t, own.Err(), context.Canceled)
		equal(t, must(client.CancelTicket(ctx, ticket))(t), true)
		return ctx.Err()
	}))
	hook := func(context.Context, *Revocation) error { return errors.New("the store is down") }
	failing := c.connect(t, Config{OnRevoke: hook})
	check(t, failing.Do(testContext(t), t.Name(), func(ctx context.Context, guard *Guard) error {
		transfer := start(func() (bool, error) { return true, errorOf(guard.Transfer(time.Hour)) })
		until(t, "the transfer", failing, func(s *session) bool { return len(s.transfers) > 0 })
		check(t, ctx.Err())
		check(t, testhook.LoseSession(testContext(t), failing))
		expect(t, errorOf(transfer.get()), ErrLost, "")
		equal(t, ctx.Err(), context.Canceled)
		return nil
	}))
}
