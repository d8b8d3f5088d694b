package plumeria

import (
	"math"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// A hung process keeps its connections open, so a late response is the only sign of trouble. A client that is waiting
// for a lock or caching one has no request that could be late, so it probes the server with a status call if it has had
// no response for a while.

// health is the state of a link.
type health uint8

const (
	responsive health = iota
	// A response is overdue. The client searches for another primary, but does not redial this one.
	late
	// See silence.go.
	silent
	// The connection has failed, or its member has rejected a call.
	ended
)

const (
	// Each sample has a weight of 1/averagedSamples in the average response time.
	averagedSamples = 8
	// Samples are capped at this value, or a single stall would delay the next failover by seconds.
	responseSampleMax = time.Second
	never             = time.Duration(math.MaxInt64)
)

// average is a moving average.
type average time.Duration

func (a *average) add(took time.Duration) {
	*a = (*a*(averagedSamples-1) + average(min(took, responseSampleMax))) / averagedSamples
}

func (k *link) suspicionTimeout() time.Duration {
	usual := max(time.Duration(k.averageSubmitTime), time.Duration(k.averageStatusTime))
	return max(suspicionTimeoutMin, suspicionFactor*usual)
}

// nextStatus returns the monotonic time of the next status call.
func (k *link) nextStatus() time.Duration {
	s := k.session
	if k.statusSentAt != 0 {
		return never
	}
	if k.needsView {
		return 0
	}
	next := never
	// A status call needs no commit, so it distinguishes a slow server from a silent one.
	if since := k.awaitedSince(); since != never {
		next = since + s.silenceTimeout()/2
	}
	if !k.canReachOtherMember || s.waitingCount+s.cache.explicit.Len()+s.cache.hot.Len() == 0 {
		return next
	}
	return min(next, k.lastAnswerAt+s.pace.probeInterval(s.client.certificates != nil))
}

func (k *link) sendStatus() {
	s := k.session
	k.statusSentAt = s.now.mono
	send(k, wire.GetStatus(), func(status wire.Status, _ *wire.Refusal) {
		k.averageStatusTime.add(s.now.mono - k.statusSentAt)
		k.statusSentAt = 0
		k.view = status.View
		s.client.route.onMembers(status.Members)
		if k.needsView {
			k.needsView = false
			signal(k.changed)
		}
		s.runTimedWork()
	})
}

// untilSuspect returns how long until the link counts as late if no response arrives. All clients of a hung member
// notice at the same time, so each adds a random fraction of the spread (L32).
func (k *link) untilSuspect() time.Duration {
	s := k.session
	due := never
	if len(k.submissions)+len(k.callSendTimes) > 0 {
		due = s.now.mono - k.oldestCall()
	}
	if len(k.keepAliveSendTimes) > 0 {
		due = min(due, k.keepAliveSendTimes[0].mono+s.renewalDue())
	}
	if k.statusSentAt != 0 {
		due = min(due, k.statusSentAt+s.pace.statusSlack(s.client.certificates != nil))
	}
	if due == never {
		return never
	}
	return max(k.quietUntil, due+k.suspicionTimeout()) + s.pace.jitter(searchDelayMax, k.jitterFraction) - s.now.mono
}

func (k *link) spreadDelay(spread time.Duration) time.Duration {
	return time.Duration(k.jitterFraction * float64(spread))
}

// checkHealth updates the link's health, and notifies the keeper if it has changed.
func (k *link) checkHealth() {
	if received := k.conn.Received(); received != k.bytesReceived {
		k.bytesReceived = received
		k.lastReceivedAt = k.session.now.mono
	}
	current := responsive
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
