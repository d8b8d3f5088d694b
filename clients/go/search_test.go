package plumeria

import (
	"context"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

const ownID, foreignID = "\x01", "\x02"

// welcoming returns a connection to a member of this cluster that sends its welcome, and then hangs.
func welcoming(id string) net.Conn {
	ours, theirs := net.Pipe()
	go func() {
		io.ReadFull(theirs, make([]byte, 51))
		io.WriteString(theirs, "PLUMERIA\x01\x00\x00"+strings.Repeat(id, 24)+"\x04\x00\x0a\x00\x00\x00")
		io.Copy(io.Discard, theirs)
	}()
	return ours
}

// clientAmong returns a client of the cluster ownID. Each dial reaches the cluster that clusterAt names.
func clientAmong(t *testing.T, lease time.Duration, clusterAt func(string) string, endpoints ...string) *Client {
	t.Parallel()
	dial := func(_ context.Context, _, address string) (net.Conn, error) {
		if address == "first:1" {
			return welcoming(ownID), nil
		}
		return welcoming(clusterAt(address)), nil
	}
	first := must(wire.Dial(limited(t), dial, "first:1", nil))(t)
	first.Close(errClosed)
	config := Config{Lease: lease, Dial: dial, Logf: func(string, ...any) {}}
	return &Client{config: config, route: route{configured: endpoints, cluster: first.Cluster}}
}

func hangsIn(cluster wire.Cluster) func(*wire.Conn) error {
	return func(conn *wire.Conn) error {
		if conn.Cluster != cluster {
			return nil
		}
		<-conn.Done()
		return conn.Err()
	}
}

func TestC4AClientStaysWithAClusterWhoseMemberWelcomesItAndIsThenSlow(t *testing.T) {
	clusters := map[string]string{"own:1": ownID, "foreign:1": foreignID, "foreign:2": foreignID}
	clusterAt := func(address string) string { return clusters[address] }
	client := clientAmong(t, 2*time.Second, clusterAt, "own:1", "foreign:1", "foreign:2")
	_, err := searching(within(t, 4*time.Second), newPool(client), hangsIn(client.route.cluster)).get()
	expect(t, err, ErrUnavailable, "it belongs to cluster")
}

func TestC4AClientFollowsItsAddressToANewClusterWhileTheOldHostHangs(t *testing.T) {
	var dials atomic.Int32
	client := clientAmong(t, 2*time.Second, func(string) string {
		if dials.Add(1) == 1 {
			return ownID
		}
		return foreignID
	}, "moved:1")
	must(searching(limited(t), newPool(client), hangsIn(client.route.cluster)).get())(t).conn.Close(errClosed)
}

func TestL32BehindALoadBalancerAWelcomeDoesNotDelayTheRace(t *testing.T) {
	client := clientAmong(t, time.Hour, func(string) string { return ownID }, "balancer:1")
	p := newPool(client)
	defer p.clear()
	e := newErrand(p, func(ctx context.Context, conn *wire.Conn) (wire.Status, error) {
		return wire.Do(ctx, conn, wire.GetStatus())
	})
	e.silence = 0
	m := e.visit("balancer:1", time.Hour)
	<-m.dial.done
	e.await(limited(t), func() time.Duration { return 0 })
	equal(t, e.isDueForRace("balancer:1", m), true)
	client.route.onMembers(map[uint64]string{1: "balancer:1"})
	equal(t, e.isDueForRace("balancer:1", m), false)

	// The second connection wins the race, and breaks at once.
	m.dial = p.startDial("balancer:1", time.Hour)
	<-m.dial.done
	m.dial.conn.Close(io.EOF)
	equal(t, e.await(limited(t), func() time.Duration { return time.Hour }).err, io.EOF)
}
