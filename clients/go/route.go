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
	// After this many timeouts at a member that another one names as the primary, the client goes on with its list.
	hintTimeoutsMax = 8
	// Most addresses that the client stores in addition to the configured ones.
	membersMax = 16
	// A backup holds back its answer while the next primary is being chosen, for less than this time.
	electionWait = time.Second
	// The waits for a primary that has been slow double up to this time.
	slowPrimaryMax = 4 * time.Second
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

// endpointsAfter returns all addresses in the order in which to try them if the member of left fails. The
// member with the next greater id usually becomes the primary, and the smallest id follows the greatest.
func (r *route) endpointsAfter(left *wire.Conn) []string {
	all := r.endpoints()
	next := index(all, left.Endpoint) + 1
	all = append(all[next:], all[:next]...)
	r.mu.Lock()
	defer r.mu.Unlock()
	// A client that has another address for this member may be unable to reach the reported ones.
	if r.members[left.Member] != left.Endpoint {
		return all
	}
	successor := left.Member
	for id := range r.members {
		// The differences wrap around.
		if id-left.Member-1 < successor-left.Member-1 {
			successor = id
		}
	}
	if at := index(all, r.members[successor]); at > 0 && successor != left.Member {
		all[0], all[at] = all[at], all[0]
	}
	return all
}

// isMember reports whether a primary has named this address.
func (r *route) isMember(endpoint string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, address := range r.members {
		if address == endpoint {
			return true
		}
	}
	return false
}

// keeps reports whether the next round may use a connection again after this error. That saves a handshake. But
// an address may lead to another member each time, and that may be the only way to the primary.
func (r *route) keeps(endpoint string, err error) bool {
	refusal, isRefusal := err.(*wire.Refusal)
	if !isRefusal || refusal.IsLimit() || finalError(refusal) != nil {
		return false
	}
	return r.isMember(endpoint) || refusal.Text != endpoint && index(r.configured, refusal.Text) >= 0
}

// mayBeShared reports whether the address may lead to another member each time, like that of a load balancer.
func (r *route) mayBeShared(endpoint string) bool {
	return len(r.configured) == 1 && r.configured[0] == endpoint && !r.isMember(endpoint)
}

func index[T comparable](items []T, item T) int {
	for i := range items {
		if items[i] == item {
			return i
		}
	}
	return -1
}

// onFailure returns the address to try next if the error names one.
func (r *route) onFailure(endpoint string, err error) (hint string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failures == nil || len(r.failures) > len(r.configured)+2*membersMax {
		r.failures = map[string]error{}
	}
	r.failures[endpoint] = err
	if late, isOvertaken := err.(overtaken); isOvertaken {
		return string(late)
	}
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

// anyFailedWith reports whether the last failure of any server matches cause.
func (r *route) anyFailedWith(cause error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, err := range r.failures {
		if errors.Is(err, cause) {
			return true
		}
	}
	return false
}

// lastRefusal returns words for the report of a lost lease if the last attempt at a server has failed in TLS.
// They follow the advice on the grace, because the cause can also be an outage and one outdated endpoint.
func (r *route) lastRefusal() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	for endpoint, err := range r.failures {
		if errors.Is(err, wire.ErrTLS) {
			return fmt.Sprintf("; no grace helps if all members refuse this client; the last refusal: %s: %v", endpoint, err)
		}
	}
	return ""
}

// failure returns an error with the last answer of each server.
func (r *route) failure(kind error) *Error {
	r.mu.Lock()
	defer r.mu.Unlock()
	failure := &Error{Kind: kind}
	var lines []string
	for endpoint, err := range r.failures {
		lines = append(lines, fmt.Sprintf("%s: %v", endpoint, err))
		if refusal := new(wire.Refusal); errors.As(err, &refusal) && refusal.IsLimit() {
			failure.Kind, failure.inner = ErrLimit, kind
		}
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
	// Dials that began before the search, or nil.
	dials *dials
	// Number of times that a member has welcomed the client and not answered the greeting in time.
	lateGreetings int
}

// findPrimary dials one server after the other until the greeting succeeds.
func (c *Client) findPrimary(ctx context.Context, s search) (*wire.Conn, error) {
	if s.dials == nil {
		s.dials = newDials(c)
	}
	defer s.dials.trim("")
	endpoints, left, hint := c.route.endpoints(), s.left, ""
	if left != nil {
		endpoints, hint = c.route.endpointsAfter(left), c.route.onFailure(left.Endpoint, left.Err())
	}
	var round census
	began := time.Now()
	for tried, hints, silences, hintTimeouts := 0, 0, 0, 0; ctx.Err() == nil; {
		// The successor usually needs only more time, and a dial to a third member would cost a handshake.
		if hint == "" && tried == 0 {
			hint = s.dials.spare()
		}
		endpoint := hint
		if hints++; hint == "" || hints > hintsMax {
			if tried%len(endpoints) == 0 {
				if c.moveIfReplaced(round) {
					if s.session != nil {
						return nil, errSessionGone
					}
					s.dials.clear()
					endpoints, tried = c.route.endpoints(), 0
				}
				pause := c.roundPause(tried/len(endpoints), s.session != nil)
				sleep(ctx, pause/2+random(pause/2))
				round = newCensus(s.session)
			}
			endpoint, hints = endpoints[tried%len(endpoints)], 0
			tried++
		}
		timeout := c.dialTimeout(len(endpoints), silences) + s.spread
		// A new client knows no spread. It asks ever more rarely while the members name a primary that is slow.
		// An address that is not configured may be unreachable instead.
		if hints > 0 && s.session == nil && index(c.route.configured, endpoint) >= 0 {
			timeout = longer(timeout, doubled(c.dialTimeout(len(endpoints), 0), hintTimeouts, slowPrimaryMax))
		}
		if s.session == nil {
			s.dials.welcomeTimeout = longer(s.dials.welcomeTimeout, searchWelcomeTimeout(time.Since(began)))
		}
		conn, err := c.visit(ctx, endpoint, timeout, round, &s)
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
			if silences++; hints > 0 {
				hintTimeouts++
			}
		}
		hint = c.route.onFailure(endpoint, err)
		// In a large cluster, the client asks on an open connection whether the slow member is still the primary.
		if spare := s.dials.spare(); err == errSilent && hints > 0 && spare != "" && hintTimeouts%hintTimeoutsMax != 0 {
			hint, hints = spare, 0
		}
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

// roundPause is the pause after this many rounds over all servers. A session must find the primary within its lease.
func (c *Client) roundPause(rounds int, hasSession bool) time.Duration {
	if rounds <= 0 {
		return 0
	}
	limit := time.Second
	if hasSession {
		limit = shorter(limit, c.config.Lease/10)
	}
	return doubled(25*time.Millisecond, rounds-1, limit)
}

// dialTimeout is a fraction of the lease, so that dead hosts do not use up the lease. A slow network needs a
// timeout that doubles after each round of silences. At most one silent server in a round gets it, each in turn.
func (c *Client) dialTimeout(servers, silences int) time.Duration {
	c.route.mu.Lock()
	defer c.route.mu.Unlock()
	lease := c.config.Lease
	first := longer(shorter(lease/longer(5, time.Duration(servers)+2), time.Second), 2*c.route.lastDial)
	doublings := 0
	if (silences+1)%(servers+1) == 0 {
		doublings = silences / servers
	}
	return doubled(first, doublings, shorter(longer(lease/3, time.Second), 8*time.Second))
}

// visit returns an open connection if the greeting succeeds on it.
func (c *Client) visit(ctx context.Context, endpoint string, timeout time.Duration, round census,
	s *search) (*wire.Conn, error) {
	var conn *wire.Conn
	began := time.Now()
	dialled, err := s.dials.await(ctx, endpoint, timeout)
	if err == nil {
		conn = dialled.conn
	}
	round.note(endpoint, conn, err)
	if late, isOvertaken := err.(overtaken); isOvertaken {
		round.note(string(late), s.dials.all[string(late)].conn, nil)
	}
	if err != nil {
		return nil, err
	}
	// A member that has just sent a late welcome is slow, but does not hang.
	timeout += doubled(electionWait, s.lateGreetings, slowPrimaryMax) + shorter(time.Since(began), timeout)
	// All clients with a spare connection come at once.
	if s.dials.keepsSpare {
		timeout += s.spread
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := s.greet(ctx, conn); err != nil {
		if errors.Is(err, context.DeadlineExceeded) {
			s.lateGreetings++
		}
		if dialled.refusedAt.IsZero() {
			dialled.refusedAt = time.Now()
		}
		// After some time, the address may lead to another host.
		if !c.route.keeps(endpoint, err) || time.Since(dialled.refusedAt) > s.dials.welcomeTimeout {
			conn.Close(err)
		}
		return nil, err
	}
	delete(s.dials.all, endpoint)
	c.route.mu.Lock()
	defer c.route.mu.Unlock()
	c.route.cluster, c.route.failures, c.route.lastDial = conn.Cluster, nil, dialled.took
	return conn, nil
}

// random returns a time below limit. Before Go 1.20, math/rand gives all programs the same numbers.
func random(limit time.Duration) time.Duration {
	var bytes [8]byte
	if _, err := rand.Read(bytes[:]); err != nil || limit <= 0 {
		return limit
	}
	return time.Duration(binary.LittleEndian.Uint64(bytes[:]) % uint64(limit))
}
