package plumeria

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"sort"
	"strings"
	"sync"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

const (
	// Hints that are followed in a row. Otherwise two members that name each other would hide a third.
	hintsMax = 3
	// Most addresses that the client stores in addition to the configured ones.
	membersMax = 16
	// A backup holds back its answer while the next primary is being chosen, for less than this time.
	electionWait = time.Second
)

// route has what a client knows about the members.
type route struct {
	configured []string

	mu sync.Mutex
	// The cluster that the client belongs to. It is zero before the first session.
	cluster wire.Cluster
	// Addresses that the last primary reported, by member id.
	members map[uint64]string
	// Last failure of each server since the last success.
	failures map[string]error
	// Duration of the last successful dial.
	lastDial time.Duration
}

func (r *route) onMembers(members map[uint64]string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(members) > 0 && len(members) <= membersMax {
		r.members = members
	}
}

// endpoints returns the configured addresses and then the reported ones. So the client finds the
// cluster even if all configured members were replaced.
func (r *route) endpoints() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := append([]string(nil), r.configured...)
	for _, address := range r.members {
		if index(all, address) < 0 && endpointProblem(address) == "" {
			all = append(all, address)
		}
	}
	sort.Strings(all[len(r.configured):])
	return all
}

func index[T comparable](items []T, item T) int {
	for i := range items {
		if items[i] == item {
			return i
		}
	}
	return -1
}

// onFailure returns the address of the primary if the server has named one.
func (r *route) onFailure(endpoint string, err error) (hint string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failures == nil || len(r.failures) > len(r.configured)+2*membersMax {
		r.failures = map[string]error{}
	}
	r.failures[endpoint] = err
	var refusal *wire.Refusal
	if errors.As(err, &refusal) && refusal.Kind == wire.RefusedNotPrimary && endpointProblem(refusal.Text) == "" {
		return refusal.Text
	}
	return ""
}

// allFailedWith reports whether the last failure of each configured server matches cause.
func (r *route) allFailedWith(cause error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, endpoint := range r.configured {
		if !errors.Is(r.failures[endpoint], cause) {
			return false
		}
	}
	return true
}

// failure returns an error with the last answer of each server.
func (r *route) failure(kind error) *Error {
	r.mu.Lock()
	defer r.mu.Unlock()
	failure := &Error{Kind: kind}
	var lines []string
	for endpoint, err := range r.failures {
		lines = append(lines, fmt.Sprintf("%s: %v", endpoint, err))
	}
	sort.Strings(lines)
	failure.Reason = strings.Join(lines, "; ")
	return failure
}

// unavailable is the error of a call that got no answer. ended is the error of its context, or nil.
func (c *Client) unavailable(name string, ended error) error {
	failure := c.route.failure(ErrUnavailable)
	failure.Name, failure.also = name, ended
	if ended != nil {
		failure.Reason = strings.TrimSuffix(fmt.Sprint(ended, "; ", failure.Reason), "; ")
	}
	return failure
}

// final wraps an error that ends the search for the primary.
type final struct{ error }

// search describes one search for the primary.
type search struct {
	// Succeeds on a connection to the primary.
	greet func(context.Context, *wire.Conn) error
	// The session and its connection that has just ended. Both are nil for a new session.
	session *session
	left    *wire.Conn
	// Time that is added to the timeouts (L32).
	spread time.Duration
}

// findPrimary dials one server after the other until the greeting succeeds.
func (c *Client) findPrimary(ctx context.Context, s search) (*wire.Conn, error) {
	endpoints, left := c.route.endpoints(), s.left
	next, hint := 0, ""
	if left != nil {
		next, hint = index(endpoints, left.Endpoint)+1, c.route.onFailure(left.Endpoint, left.Err())
	}
	var round census
	for tried, hints, silences := 0, 0, 0; ctx.Err() == nil; {
		endpoint := hint
		if hints++; hint == "" || hints > hintsMax {
			if tried%len(endpoints) == 0 {
				if c.moveIfReplaced(round) {
					if s.session != nil {
						return nil, errSessionGone
					}
					endpoints, tried = c.route.endpoints(), 0
				}
				pause := roundPause(tried / len(endpoints))
				sleep(ctx, pause/2+random(pause/2))
				round = newCensus(s.session)
			}
			endpoint, hints = endpoints[(next+tried)%len(endpoints)], 0
			tried++
		}
		conn, err := c.visit(ctx, endpoint, c.dialTimeout(len(endpoints), silences)+s.spread, round, s.greet)
		var last final
		switch {
		case err == nil:
			return conn, nil
		case errors.As(err, &last):
			return nil, last.error
		case hasEnded(ctx):
			// The attempt was cut short, so the server's previous answer says more.
			<-ctx.Done()
			continue
		case errors.Is(err, context.DeadlineExceeded):
			err = errSilent
			silences++
		}
		hint = c.route.onFailure(endpoint, err)
		// A session that exists keeps trying, because the operator can still repair these faults.
		if left == nil && c.route.allFailedWith(wire.ErrTooOld) {
			return nil, c.route.failure(ErrTooOld)
		} else if left == nil && c.route.allFailedWith(wire.ErrTLS) {
			return nil, c.route.failure(ErrDenied)
		}
	}
	return nil, c.route.failure(ErrUnavailable)
}

// hasEnded is also true between the deadline and the end of the context. A dial fails in that time.
func hasEnded(ctx context.Context) bool {
	deadline, hasDeadline := ctx.Deadline()
	return ctx.Err() != nil || hasDeadline && !time.Now().Before(deadline)
}

// roundPause is the pause after this many rounds over all servers.
func roundPause(rounds int) time.Duration {
	if rounds <= 0 {
		return 0
	}
	return doubled(25*time.Millisecond, rounds-1, time.Second)
}

// dialTimeout is a fraction of the lease, so that dead hosts do not use up the lease. It doubles after
// each round of timeouts, so that the client succeeds on a slow network.
func (c *Client) dialTimeout(servers, silences int) time.Duration {
	c.route.mu.Lock()
	defer c.route.mu.Unlock()
	lease := c.config.Lease
	first := longer(shorter(lease/longer(5, time.Duration(servers)+2), time.Second), 2*c.route.lastDial)
	return doubled(first, silences/servers, shorter(longer(lease/3, time.Second), 8*time.Second))
}

// visit returns an open connection if greet succeeds on it.
func (c *Client) visit(ctx context.Context, endpoint string, timeout time.Duration, round census,
	greet func(context.Context, *wire.Conn) error) (*wire.Conn, error) {
	began := time.Now()
	conn, err := c.dial(ctx, endpoint, timeout)
	round.note(endpoint, conn, err)
	if err != nil {
		return nil, err
	}
	took := time.Since(began)
	ctx, cancel := context.WithTimeout(ctx, timeout+electionWait)
	defer cancel()
	if err := greet(ctx, conn); err != nil {
		conn.Close(err)
		return nil, err
	}
	c.route.mu.Lock()
	defer c.route.mu.Unlock()
	c.route.cluster, c.route.failures, c.route.lastDial = conn.Cluster, nil, took
	return conn, nil
}

// dial returns a connection to a member of the client's own cluster (C4).
func (c *Client) dial(ctx context.Context, endpoint string, timeout time.Duration) (*wire.Conn, error) {
	tls := c.certificates.current(c.warn)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := wire.Dial(ctx, c.config.Dial, endpoint, tls)
	if err != nil {
		return nil, err
	}
	if err := c.route.checkCluster(conn.Cluster); err != nil {
		conn.Close(err)
		return nil, err
	}
	return conn, nil
}

// askOther returns the status of a member other than that of current. Each attempt asks the next one.
func (c *Client) askOther(ctx context.Context, current *wire.Conn, attempt int) (wire.Status, error) {
	others := without(c.route.endpoints(), current.Endpoint)
	if len(others) == 0 {
		return wire.Status{}, errSilent
	}
	timeout := c.dialTimeout(len(others), attempt-1)
	conn, err := c.dial(ctx, others[attempt%len(others)], timeout)
	if err != nil {
		return wire.Status{}, err
	}
	defer conn.Close(errClosed)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return wire.Do(ctx, conn, wire.GetStatus())
}

// random returns a time below limit. Before Go 1.20, math/rand gives all programs the same numbers.
func random(limit time.Duration) time.Duration {
	var bytes [8]byte
	if _, err := rand.Read(bytes[:]); err != nil || limit <= 0 {
		return limit
	}
	return time.Duration(binary.LittleEndian.Uint64(bytes[:]) % uint64(limit))
}
