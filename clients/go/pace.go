package plumeria

import "time"

// spec/pacing.txt has the traces that all three clients follow (L32).

const (
	// Longest interval between the renewals of a session that waits. Only they show that the primary hangs.
	waitingRenewal = 3 * time.Second
	// Announced spread from which a client keeps a spare connection. It closes that connection below half of this.
	spareFrom = 500 * time.Millisecond
	// A client opens its spare connection after a random delay of at most this multiple of the announced spread.
	spareDelayFactor = 8
	// Longest wait for a welcome, unless half of the lease is shorter. The connection may be broken.
	welcomeMax = 10 * time.Second
	// In a large cluster, that wait lasts for this multiple of the announced spread, because the queue is long.
	welcomeSpreads = 8
)

// pace has the measurements from which a session's timeouts follow.
type pace struct {
	stamp uint64
	// Monotonic time of the last keep-alive, or 0 if the next one is due.
	lastKeepAlive time.Duration
	// Longest recent time that a primary took to answer a keep-alive.
	answerTime time.Duration
	// Time that a member needs to take over all clients, and the same cut to a fifth of the lease.
	announced, spread time.Duration
	// Number of servers in a row that the client left because they were silent.
	silences int
	// Whether the cluster is so large that the client keeps a connection to the successor.
	keepsSpare bool
	// Monotonic time since which the client waits to open that connection, or 0.
	missingSince time.Duration
}

// onRenewed lets the times shrink slowly, because a new primary has few connections at first.
func (p *pace) onRenewed(took, announced, lease time.Duration) {
	p.silences, p.answerTime = 0, longer(took, p.answerTime/4*3)
	p.announced = longer(announced, p.announced/4*3)
	p.spread = shorter(p.announced, lease/5)
	p.keepsSpare = p.announced >= spareFrom || p.keepsSpare && p.announced >= spareFrom/2
}

// opensSpare reports whether to open a spare connection after a renewal. If the dial fails, the wait begins anew.
func (p *pace) opensSpare(now time.Duration, lot float64, hasSpare bool) bool {
	if p.missingSince == 0 {
		p.missingSince = now
	}
	isMissing := p.keepsSpare && !hasSpare
	opens := isMissing && float64(now-p.missingSince) > lot*spareDelayFactor*float64(p.announced)
	if opens || !isMissing {
		p.missingSince = 0
	}
	return opens
}

func (p *pace) welcomeTimeout(lease time.Duration) time.Duration {
	return longer(shorter(lease/2, welcomeMax), welcomeSpreads*p.announced)
}

// timeout returns least, unless the cluster is slow or has many clients.
func (s *session) timeout(least time.Duration) time.Duration {
	return longer(least, shorter(2*s.pace.answerTime, s.lease.length)) + s.pace.spread + s.config.extraTimeout
}

// renewalTimeout doubles with each silence, because otherwise the clients of a slow server would reconnect for ever.
func (s *session) renewalTimeout() time.Duration {
	least := longer(s.lease.length/5, 2*s.lease.tick()+100*time.Millisecond)
	return s.timeout(doubled(least, s.pace.silences, s.lease.length))
}

// renewalInterval is never shorter for a slow primary than for a fast one.
func (s *session) renewalInterval(isUnanswered bool) time.Duration {
	if s.waiting > 0 && !isUnanswered {
		return shorter(s.lease.length/5, waitingRenewal)
	}
	return s.lease.length / 5
}
