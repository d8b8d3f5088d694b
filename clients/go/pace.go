package plumeria

import "time"

// spec/pacing.txt has the traces that all three clients follow (L32).

const (
	// Longest interval between the renewals of a session that waits. They show whether a notice was lost.
	waitingRenewal = 3 * time.Second
	// Announced spread from which a client opens a spare connection.
	spareFrom = 500 * time.Millisecond
	// A client opens its spare connection after a random delay of at most this multiple of the announced spread.
	spareDelayFactor = 8
	// Longest wait for a welcome, unless half of the lease is shorter. A firewall may have dropped the connection.
	welcomeMax = 10 * time.Second
	// The client suspects a member whose answer has been due for this many usual answer times, or for the minimum.
	suspicionFactor, suspicionTimeoutMin = 4, 100 * time.Millisecond
	// Time for an answer that may come late. A quiet cluster needs less to replace a silent primary.
	lateAnswerTimeout = 500 * time.Millisecond
	// Pause before a question to another member. After the quick questions, it doubles up to the maximum.
	questionPause, quickQuestions, questionPauseMax = 100 * time.Millisecond, 5, time.Second
	// Shortest time without an answer after which a client that waits or caches sends a probe.
	probeMin = 250 * time.Millisecond
	// Connections for which a primary announces a spread of 1 ms.
	connectionsPerMs, tlsConnectionsPerMs = 6, 2
)

// pace has the measurements from which a session's timeouts follow.
type pace struct {
	stamp uint64
	// Monotonic time of the last keep-alive, or 0 if the next one is due.
	lastKeepAlive time.Duration
	// Longest recent time that a primary took to answer a keep-alive.
	answerTime time.Duration
	// Whether that time shows that keep-alives wait for more than the primary's next tick.
	isSlow bool
	// Time that a member needs to take over all clients, and the same cut to a fifth of the lease.
	announced, spread time.Duration
	// Monotonic time since which the client waits to open a spare connection, or 0.
	missingSince time.Duration
}

// onRenewed lets the times shrink slowly, because a new primary has few connections at first.
func (p *pace) onRenewed(took, announced time.Duration, own lease) {
	p.answerTime = longer(took, p.answerTime/4*3)
	p.announced = longer(announced, p.announced/4*3)
	p.spread, p.isSlow = shorter(p.announced, own.length/5), p.answerTime > own.tick()+suspicionTimeoutMin
}

// needsSpare reports whether the cluster is so large that the client needs a connection to the successor.
func (p *pace) needsSpare() bool { return p.announced >= spareFrom }

// opensSpare reports whether to open a spare connection after a renewal. The wait begins anew if the dial fails, and
// if it ends while renewals are slow.
func (p *pace) opensSpare(now time.Duration, lot float64, hasSpare bool) bool {
	if p.missingSince == 0 {
		p.missingSince = now
	}
	isMissing := p.needsSpare() && !hasSpare
	opens := isMissing && float64(now-p.missingSince) > lot*spareDelayFactor*float64(p.announced)
	if opens || !isMissing {
		p.missingSince = 0
	}
	return opens && !p.isSlow
}

// questionPause is the pause after this many questions. The lot is a random number from 0 to 1.
func (p *pace) questionPause(asked int, lot float64) time.Duration {
	half := doubled(questionPause, asked+1-quickQuestions, questionPauseMax) / 2
	return half + time.Duration(lot*float64(half+p.spread))
}

// quietTime is the time after a reconnect in which the members are busy with all clients that return.
func (p *pace) quietTime() time.Duration { return lateAnswerTimeout + 2*p.spread }

// probeInterval is 1 ms for each connection of the primary.
func (p *pace) probeInterval(hasTLS bool) time.Duration {
	if hasTLS {
		return longer(probeMin, tlsConnectionsPerMs*p.announced)
	}
	return longer(probeMin, connectionsPerMs*p.announced)
}

// statusSlack is the time after which the answer to a status call is due.
func (p *pace) statusSlack(hasTLS bool) time.Duration { return p.probeInterval(hasTLS) - probeMin }

// stagger delays the question for the members. Otherwise all clients of a failover would ask together each minute.
func (p *pace) stagger(lot float64) time.Duration { return time.Duration(lot * float64(4*p.spread)) }

// overlapInterval is the time between two dials of a load balancer.
func overlapInterval(dialTimeout time.Duration) time.Duration { return dialTimeout / 2 }

func welcomeTimeout(lease time.Duration) time.Duration { return shorter(lease/2, welcomeMax) }

// timeout returns least, unless the cluster is slow or has many clients.
func (s *session) timeout(least time.Duration) time.Duration {
	return longer(least, shorter(2*s.pace.answerTime, s.lease.length)) + s.pace.spread + s.config.extraTimeout
}

// renewalDue is the time after which the answer to a keep-alive is due. The primary holds it back until its next tick.
func (s *session) renewalDue() time.Duration {
	return s.timeout(s.lease.tick()+lateAnswerTimeout) - s.config.extraTimeout
}

// silenceTimeout is the time without any answer after which the client looks for another connection. Slow
// answers raise it to at most a third of the lease, because the client must still have time to reconnect after a long
// pause of the cluster.
func (s *session) silenceTimeout() time.Duration {
	least := longer(shorter(s.lease.length/5, answerWait), 2*s.lease.tick()+100*time.Millisecond)
	return longer(least, shorter(2*s.pace.answerTime, s.lease.length/3)) + s.pace.spread + s.config.extraTimeout
}

// renewalInterval is never shorter for a slow primary than for a fast one.
func (s *session) renewalInterval(isUnanswered bool) time.Duration {
	if s.waiting > 0 && !isUnanswered {
		return shorter(s.lease.length/5, waitingRenewal)
	}
	return s.lease.length / 5
}
