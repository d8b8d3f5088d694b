package plumeria

import (
	"math"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// A process that hangs keeps its connections open, so a late answer is the only sign of it. A client that waits for a
// lock or caches one has no request that could be late. So it sends a status call, a probe, if nothing was answered for
// some time.

// health is the state of a link.
type health uint8

const (
	prompt health = iota
	// An answer is overdue. The client searches for another primary, but does not dial this one again.
	late
	// See silence.go.
	silent
	// The connection has failed, or its member has refused a call.
	ended
)

const (
	// Each answer has a weight of one divided by this number in the usual answer time.
	averagedAnswers = 8
	// A longer wait counts only as this long. Otherwise one stall would delay the next failover by seconds.
	usualAnswerMax = time.Second
	never          = time.Duration(math.MaxInt64)
)

// average is a moving average.
type average time.Duration

func (a *average) add(took time.Duration) {
	*a = (*a*(averagedAnswers-1) + average(min(took, usualAnswerMax))) / averagedAnswers
}

func (k *link) suspicionTimeout() time.Duration {
	usual := max(time.Duration(k.usualAnswer), time.Duration(k.usualStatus))
	return max(suspicionTimeoutMin, suspicionFactor*usual)
}

// nextStatus returns the monotonic time of the next status call.
func (k *link) nextStatus() time.Duration {
	s := k.session
	if k.statusSent != 0 {
		return never
	}
	if k.needsView {
		return 0
	}
	next := never
	// A status call needs no commit, so it tells a slow server from a silent one.
	if since := k.awaitedSince(); since != never {
		next = since + s.silenceTimeout()/2
	}
	if !k.hasOthers || s.waiting+s.cache.explicit.Len()+s.cache.hot.Len() == 0 {
		return next
	}
	return min(next, k.lastAnswer+s.pace.probeInterval(s.client.certificates != nil))
}

func (k *link) sendStatus() {
	s := k.session
	k.statusSent = s.now.mono
	send(k, wire.GetStatus(), func(status wire.Status, _ *wire.Refusal) {
		k.usualStatus.add(s.now.mono - k.statusSent)
		k.statusSent = 0
		k.view = status.View
		s.client.route.onMembers(status.Members)
		if k.needsView {
			k.needsView = false
			signal(k.changed)
		}
		s.keepTime()
	})
}

// untilSuspect returns the time after which the link is late if no answer arrives. All clients of a
// member that hangs notice it at the same time, so each waits for its own part of the spread (L32).
func (k *link) untilSuspect() time.Duration {
	s := k.session
	due := never
	if len(k.submissions)+len(k.calls) > 0 {
		due = s.now.mono - k.oldestCall()
	}
	if len(k.keepAlives) > 0 {
		due = min(due, k.keepAlives[0].mono+s.renewalDue())
	}
	if k.statusSent != 0 {
		due = min(due, k.statusSent+s.pace.statusSlack(s.client.certificates != nil))
	}
	if due == never {
		return never
	}
	return max(k.quietUntil, due+k.suspicionTimeout()) + s.pace.jitter(searchDelayMax, k.lot) - s.now.mono
}

func (k *link) partOf(spread time.Duration) time.Duration {
	return time.Duration(k.lot * float64(spread))
}

// checkHealth updates the link's health, and tells the keeper of a change.
func (k *link) checkHealth() {
	if received := k.conn.Received(); received != k.received {
		k.received = received
		k.lastHeard = k.session.now.mono
	}
	current := prompt
	if k.untilSilent() <= 0 {
		current = silent
	} else if k.untilSuspect() <= 0 {
		current = late
	}
	if current != k.health {
		k.health = current
		signal(k.changed)
	}
}
