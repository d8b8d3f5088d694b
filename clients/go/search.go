package plumeria

import (
	"context"
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

const (
	// Hints that are followed in a row. Otherwise two members that name each other would hide a third.
	hintsMax = 3
	// After this many timeouts at a member that another one names as the primary, the client goes on with its list.
	hintTimeoutsMax = 8
	// A backup holds back its answer while the next primary is being chosen, for less than this time.
	electionWait = time.Second
)

// final wraps an error that ends the search for the primary.
type final struct{ error }

// search is one search for the primary. Its errand is the greeting, which succeeds only there.
type search[T any] struct {
	*errand[T]
	// The session, and its connection that has ended or is silent. Both are nil for a new session.
	session *session
	left    *wire.Conn
	// Time that is added to the timeouts (L32).
	spread time.Duration
	// Whether all clients have a spare connection, and would overload the members if they dialled further ones.
	isLargeCluster bool

	endpoints []string
	// The address to visit next in place of the next one in the list, or empty.
	hint string
	// Number of visits in the order of the list, and of hints since the last of them.
	tried, hints int
	// Number of visits without an answer, and of those that followed a hint.
	silences, hintTimeouts int
	round                  census
	roundBegan             time.Time
	// When each open connection first rejected the greeting.
	refusedAt map[*wire.Conn]time.Time
}

// run visits one address after another until a greeting succeeds. It returns that attempt, whose connection then
// belongs to the caller. Unfinished dials stay in the pool.
func (s *search[T]) run(ctx context.Context) (*attempt[T], error) {
	route := &s.pool.client.route
	s.endpoints, s.refusedAt = route.endpoints(), map[*wire.Conn]time.Time{}
	if s.left != nil {
		cause := s.left.Err()
		if cause == nil {
			cause = errSilent
			// The second connection races the silent one while the client tries the other members.
			s.visit(s.left.Endpoint, s.timeout())
		}
		s.endpoints, s.hint = route.endpointsAfter(s.left), route.onFailure(s.left.Endpoint, cause)
	}
	for ctx.Err() == nil {
		if found, err := s.visitNext(ctx); found != nil || err != nil {
			return found, err
		}
	}
	for endpoint := range s.attempts {
		route.onUnfinished(endpoint)
	}
	return nil, route.failure(ErrUnavailable)
}

// visitNext visits one address. It returns an attempt or an error only if the search is over.
func (s *search[T]) visitNext(ctx context.Context) (*attempt[T], error) {
	// The successor usually needs only more time, and a dial to a third member would cost a handshake.
	if s.hint == "" && s.tried == 0 {
		s.hint = s.spare()
	}
	endpoint := s.hint
	if s.hint, s.hints = "", s.hints+1; endpoint == "" || s.hints > hintsMax {
		if s.tried%len(s.endpoints) == 0 {
			if found, err := s.beginRound(ctx); found != nil || err != nil || ctx.Err() != nil {
				return found, err
			}
		}
		endpoint, s.hints = s.endpoints[s.tried%len(s.endpoints)], 0
		s.tried++
	}

	timeout := s.timeout()
	m := s.visit(endpoint, timeout)
	if m.conn != nil && m.dial == nil {
		s.round.note(endpoint, m.conn, nil)
	}
	extra := electionWait
	// All clients with a spare connection come at once.
	if s.isLargeCluster {
		extra += s.spread
	}
	for timeLeft := m.timeLeft(timeout, extra); ; {
		ended := s.await(ctx, timeLeft)
		if ended == nil {
			// If the search was cut short, the server's previous answer says more.
			if ctx.Err() == nil {
				s.onSilence(endpoint)
			}
			return nil, nil
		}
		// An earlier attempt that fails ends this visit only if it names another address.
		found, err := s.onEnded(ended)
		if found != nil || err != nil || ended.endpoint == endpoint || s.hint != "" && s.hint != endpoint {
			return found, err
		}
		s.hint = ""
	}
}

func (s *search[T]) timeout() time.Duration {
	return s.pool.client.dialTimeout(len(s.endpoints), s.silences) + s.spread
}

// onEnded returns the attempt if it has succeeded, or an error if further ones would be of no use.
func (s *search[T]) onEnded(a *attempt[T]) (*attempt[T], error) {
	route := &s.pool.client.route
	if a.err == nil {
		route.onFound(a.conn.Cluster, s.pool.take(a.endpoint))
		return a, nil
	}
	if last := (final{}); errors.As(a.err, &last) {
		return nil, last.error
	}
	s.onFailure(a)
	// A session that exists keeps trying, because the operator can still repair these faults.
	if s.left == nil && route.allFailedWith(wire.ErrTooOld) {
		return nil, route.failure(ErrTooOld)
	} else if s.left == nil && route.allFailedWith(wire.ErrTLS) {
		return nil, route.failure(ErrDenied)
	}
	return nil, nil
}

// beginRound evaluates the last round over all addresses, and pauses. Its results are like those of visitNext,
// because an earlier attempt can end during the pause.
func (s *search[T]) beginRound(ctx context.Context) (*attempt[T], error) {
	c := s.pool.client
	// A member whose greeting is still under way has answered, too (C4).
	for endpoint, m := range s.pool.peers {
		if m.conn != nil && m.heard.After(s.roundBegan) {
			s.round.note(endpoint, m.conn, nil)
		}
	}
	if c.moveIfReplaced(s.round) {
		if s.session != nil {
			return nil, errSessionGone
		}
		s.pool.clear()
		s.errand, s.endpoints, s.tried = newErrand(s.pool, s.work), c.route.endpoints(), 0
	}
	pause := c.roundPause(s.tried/len(s.endpoints), s.session != nil)
	end := time.Now().Add(pause/2 + random(pause/2))
	timeLeft := func() time.Duration { return time.Until(end) }
	for ended := s.await(ctx, timeLeft); ended != nil; ended = s.await(ctx, timeLeft) {
		if found, err := s.onEnded(ended); found != nil || err != nil {
			return found, err
		}
	}
	s.round, s.roundBegan = newCensus(s.session), time.Now()
	return nil, nil
}

func (s *search[T]) onSilence(endpoint string) {
	s.pool.client.route.onFailure(endpoint, errSilent)
	s.silences++
	// The client asks on an open connection whether the slow member is still the primary.
	if s.hints > 0 {
		if s.hintTimeouts++; s.hintTimeouts%hintTimeoutsMax != 0 && s.isLargeCluster {
			s.hint, s.hints = s.spare(), 0
		}
	}
}

func (s *search[T]) onFailure(a *attempt[T]) {
	c := s.pool.client
	s.round.note(a.endpoint, a.conn, a.err)
	if errors.Is(a.err, context.DeadlineExceeded) {
		s.onSilence(a.endpoint)
		return
	}
	s.hint = c.route.onFailure(a.endpoint, a.err)
	if a.conn == nil {
		return
	}
	if s.refusedAt[a.conn].IsZero() {
		s.refusedAt[a.conn] = time.Now()
	}
	// After some time, the address may lead to another host.
	if !c.route.keeps(a.endpoint, a.err) || time.Since(s.refusedAt[a.conn]) > welcomeTimeout(c.config.Lease) {
		a.conn.Close(a.err)
		delete(s.refusedAt, a.conn)
	}
}

// spare returns the address of the spare connection, or an empty string.
func (s *search[T]) spare() string {
	if !s.isLargeCluster {
		return ""
	}
	return s.pool.firstOpen(s.endpoints)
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
