package plumeria

import (
	"context"
	"errors"
	"fmt"

	"example.org/plumeria/clients/go/internal/wire"
)

// A client stays with the cluster of its first session. A different cluster at a reassigned address would grant locks
// that are already held in the client's own cluster (C4).

// checkCluster returns an error unless the client may trust a member of this cluster.
func (r *route) checkCluster(cluster wire.Cluster) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch none := (wire.Cluster{}); {
	case cluster == none:
		return errors.New("the member has not joined a cluster yet; run 'lockctl init' for a new cluster, " +
			"or restore one that lost its data")
	case r.cluster != none && cluster != r.cluster:
		return &wire.Unwelcome{
			Cluster: cluster,
			Cause:   fmt.Errorf("the member belongs to cluster %v, but this client uses %v", cluster, r.cluster),
		}
	}
	return nil
}

func (r *route) hasCluster() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.cluster != wire.Cluster{}
}

// errSmallerTokens marks an error that the library must not retry, because each new session raises the cluster's token
// counter.
var errSmallerTokens = errors.New("the cluster has lost data")

// rejectTokenRegression closes a new session whose ID shows that the cluster would reissue tokens.
func rejectTokenRegression(ctx context.Context, conn *wire.Conn, session, seen uint64) error {
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	// The session holds nothing, so it can be left to expire if this call fails.
	wire.Do(ctx, conn, wire.Close(session))
	conn.Close(errClosed)
	return &Error{Kind: ErrUnavailable, alsoMatches: errSmallerTokens,
		Reason: fmt.Sprintf("%v: its latest fencing token "+
			`is %d, but this client has seen %d; restore the cluster with "lock-server restore --token-floor %d", or `+
			"restart this program",
			errSmallerTokens, session, seen, seen)}
}

// census records which cluster each address reported during one round over all known addresses. It is nil if the lease
// was still valid when the round began.
type census map[string]wire.Cluster

// newCensus starts a census for the client's session s, which may be nil.
func newCensus(s *session) census {
	if s != nil {
		s.enter()
		defer s.mu.Unlock()
		if s.now.mono < s.lease.deadline() {
			return nil
		}
	}
	return census{}
}

// note records the cluster at an address, from either its connection or its dial error.
func (c census) note(endpoint string, conn *wire.Conn, err error) {
	unwelcome, isUnwelcome := errors.AsType[*wire.Unwelcome](err)
	switch {
	case c == nil:
	case conn != nil:
		c[endpoint] = conn.Cluster
	case isUnwelcome && unwelcome.Cluster != wire.Cluster{}:
		c[endpoint] = unwelcome.Cluster
	}
}

// successor returns the cluster reported by more than half of the configured addresses, unless any address reported the
// old one.
func (c census) successor(old wire.Cluster, configured []string) (wire.Cluster, bool) {
	for _, cluster := range c {
		if cluster == old {
			return old, false
		}
	}
	addresses := map[string]bool{}
	votes := map[wire.Cluster]int{}
	for _, endpoint := range configured {
		if cluster, hasAnswered := c[endpoint]; hasAnswered && !addresses[endpoint] {
			votes[cluster]++
		}
		addresses[endpoint] = true
	}
	for cluster, count := range votes {
		if 2*count > len(addresses) {
			return cluster, true
		}
	}
	return old, false
}

// moveIfReplaced switches to a new cluster if a complete round shows that it has replaced the old one, and reports
// whether it did.
func (c *Client) moveIfReplaced(round census) bool {
	r := &c.route
	r.mu.Lock()
	defer r.mu.Unlock()
	cluster, isReplaced := round.successor(r.cluster, r.configured)
	if !isReplaced || r.cluster == (wire.Cluster{}) {
		return false
	}
	c.warn("plumeria: cluster %v has replaced cluster %v at the configured endpoints, so the client has switched to it",
		cluster, r.cluster)
	r.cluster = cluster
	r.members = nil
	return true
}
