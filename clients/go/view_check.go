package plumeria

import (
	"context"
	"math"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// A process that hangs keeps its connections open, but a client must not leave a primary that is only slow.
// So it asks another member for its view, and leaves if that view has a new primary.
// A client that waits for a lock or caches one has no request that would show the hang. So it sends a status call, a
// probe, if nothing was answered for some time.

const (
	// After this many answers of a member that does not serve, the client asks the next. The first may be cut off.
	doubtsEach = 3
	// Each answer has a weight of one divided by this number in the usual answer time.
	averagedAnswers = 8
	// Interval at which the client asks for the list of members.
	membersInterval = time.Minute
	never           = time.Duration(math.MaxInt64)
)

// average is a moving average.
type average time.Duration

func (a *average) add(took time.Duration) {
	*a = (*a*(averagedAnswers-1) + average(took)) / averagedAnswers
}

func (k *link) suspicionTimeout() time.Duration {
	usual := longer(time.Duration(k.usualAnswer), time.Duration(k.usualStatus))
	return longer(suspicionTimeoutMin, suspicionFactor*usual)
}

// nextStatus returns the monotonic time of the next status call.
func (k *link) nextStatus() time.Duration {
	s := k.session
	if k.statusSent != 0 {
		return never
	}
	next := k.nextMembers
	// A status call needs no commit, so it tells a slow server from a silent one.
	if since := k.awaitedSince(); since != never {
		next = shorter(next, since+s.silenceTimeout()/2)
	}
	if !k.hasOthers || s.waiting+s.cache.explicit.Len()+s.cache.hot.Len() == 0 {
		return next
	}
	return shorter(next, k.lastAnswer+s.pace.probeInterval(s.client.certificates != nil))
}

func (k *link) sendStatus() {
	s := k.session
	k.statusSent, k.nextMembers = s.now.mono, s.now.mono+membersInterval+s.pace.stagger(k.lot)
	send(k, wire.GetStatus(), func(status wire.Status, _ *wire.Refusal) {
		k.usualStatus.add(s.now.mono - k.statusSent)
		k.statusSent, k.view, k.successor = 0, status.View, status.Successor
		s.client.route.onMembers(status.Members)
		k.hasOthers = len(without(without(s.client.route.endpoints(), k.conn.Endpoint), status.Members[k.conn.Member])) > 0
		s.keepTime()
	})
}

// untilSuspect returns the time after which to ask other members if no answer arrives. All clients of a
// member that hangs notice it at the same time, so each waits for its own part of the spread (L32).
func (k *link) untilSuspect() time.Duration {
	s, due := k.session, never
	if len(k.submissions)+len(k.calls) > 0 {
		due = s.now.mono - k.oldestCall()
	}
	if len(k.keepAlives) > 0 {
		due = shorter(due, k.keepAlives[0].mono+s.renewalDue())
	}
	if k.statusSent != 0 {
		due = shorter(due, k.statusSent+s.pace.statusSlack(s.client.certificates != nil))
	}
	if due == never {
		return never
	}
	return longer(k.quietUntil, due+k.suspicionTimeout()) + s.pace.questionPause(0, k.lot) - s.now.mono
}

func (k *link) partOf(spread time.Duration) time.Duration {
	return time.Duration(k.lot * float64(spread))
}

// checkView asks other members until the server answers or ctx ends. It reports whether it has closed the link because
// another member is the primary.
func (k *link) checkView(ctx context.Context, others *pool) (isReplaced bool) {
	s, c := k.session, k.session.client
	questions := newErrand(others, func(ctx context.Context, conn *wire.Conn) (wire.Status, error) {
		return wire.Do(ctx, conn, wire.GetStatus())
	})
	endpoints := without(c.route.endpointsAfter(k.conn), k.conn.Endpoint)
	for asked, failures, doubts := 0, 0, 0; len(endpoints) > 0 && ctx.Err() == nil; asked++ {
		s.enter()
		isSuspect, view, spread := k.untilSuspect() <= 0, k.view, s.pace.spread
		pause := s.pace.questionPause(asked+1, random(time.Second).Seconds())
		s.mu.Unlock()
		if !isSuspect {
			break
		}
		// The client stays with one member while that member serves, because each further one costs a handshake.
		endpoint := endpoints[(doubts/doubtsEach+failures)%len(endpoints)]
		timeout := c.dialTimeout(len(endpoints), failures) + spread
		ended := questions.await(ctx, questions.visit(endpoint, timeout).timeLeft(timeout, 0))
		switch {
		case ended == nil || ended.err != nil:
			failures++
		case !ended.answer.IsServing:
			doubts++
		case ended.answer.View > view && ended.answer.Primary != k.conn.Member:
			k.conn.Close(&wire.Refusal{Kind: wire.RefusedNotPrimary, Text: ended.answer.Members[ended.answer.Primary]})
			return true
		}
		sleep(ctx, pause)
	}
	return false
}
