package plumeria

import (
	"context"
	"crypto/tls"
	"io"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

func TestL32StartedHandshakesGoFirstThenUrgentLeasesThenTheNewestClient(t *testing.T) {
	all, now := new(turns), time.Now()
	spare := all.join(&all.spare, time.Time{})
	older, newer := all.join(&all.connecting, time.Time{}), all.join(&all.connecting, time.Time{})
	tooLate, relaxed := all.join(&all.reconnecting, now.Add(-time.Second)),
		all.join(&all.reconnecting, now.Add(time.Hour))
	urgent, begun := all.join(&all.reconnecting, now.Add(time.Second)), all.join(&all.inProgress, time.Time{})
	for position, next := range []*turn{begun, urgent, relaxed, tooLate, newer, older, spare} {
		equal(t, isDone(next.begins), false)
		if all.pass(now); !isDone(next.begins) {
			t.Fatal("another client has turn ", position)
		}
	}
	all.pass(now)
	equal(t, all.available, 1)
}

func TestL32ADialThatIsCancelledLeavesTheQueueOfTurns(t *testing.T) {
	all := new(turns)
	equal(t, all.awaitStart(within(t, 10*time.Millisecond), &all.connecting, time.Time{}), context.DeadlineExceeded)
	all.pass(time.Now())
	equal(t, all.available, 1)
}

// A slow link and a hung member look the same here: the first message is sent, and no response arrives.
func TestL32HandshakesThatWaitForTheNetworkHoldNoTurn(t *testing.T) {
	_, q := gatedClient(t, time.Hour)
	all := &turns{available: 1}
	ctx, cancel := context.WithCancel(testContext(t))
	var dials []*future[*wire.Conn]
	for count := 1; count <= 20; count++ {
		check(t, all.awaitStart(ctx, &all.connecting, time.Time{}))
		dials = append(dials, start(func() (*wire.Conn, error) {
			return all.dial(ctx, q.dial, &dial{endpoint: "hangs:1"}, &tls.Config{ServerName: "member"}, nil)
		}))
		socket := q.at(t, "hangs:1", count)[count-1]
		must(socket.Read(make([]byte, 1)))(t)
		go io.Copy(io.Discard, socket)
	}
	cancel()
	for _, dial := range dials {
		equal(t, errorOf(dial.get()), context.Canceled)
	}
	check(t, all.awaitStart(testContext(t), &all.connecting, time.Time{}))
	equal(t, all.available, 1)
}

func TestL32AHandshakeThatWaitsForATurnDoesNotAge(t *testing.T) {
	_, q := gatedClient(t, time.Hour)
	all := new(turns)
	waiting := &dial{endpoint: "busy:1"}
	waiting.turnBeganAt.Store(new(time.Now().Add(-time.Hour)))
	ctx, cancel := context.WithCancel(testContext(t))
	dialled := start(func() (*wire.Conn, error) {
		return all.dial(ctx, q.dial, waiting, &tls.Config{ServerName: "member"}, nil)
	})
	socket := q.at(t, "busy:1", 1)[0]
	eventually(t, "the wait for a turn", func() bool { return waiting.age() == 0 })

	all.pass(time.Now())
	must(socket.Read(make([]byte, 1)))(t)
	go io.Copy(io.Discard, socket)
	eventually(t, "the wait for the member", func() bool { return waiting.age() > 0 })
	equal(t, waiting.age() < time.Hour, true)
	cancel()
	equal(t, errorOf(dialled.get()), context.Canceled)
}
