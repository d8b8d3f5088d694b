package plumeria

import "time"

// MaxHold is an [Option] that limits how long an acquisition may keep its lock, even if the application hangs. When the
// time expires, the guard is lost, and the client releases the lock a tenth of the lease later (at least 50 ms). The
// value must be positive; omit the option to hold without a limit.
type MaxHold time.Duration

func (m MaxHold) apply(o options) options {
	o.maxHold = time.Duration(m)
	o.hasMaxHold = true
	return o
}

// The maximum hold time is capped at this value, so that time arithmetic cannot overflow.
const maxHoldMax = 100 * 365 * 24 * time.Hour

func (o options) checkMaxHold() error {
	if o.hasMaxHold && o.maxHold <= 0 {
		return invalid("MaxHold must be greater than 0, not %v; omit it to hold without a limit", readable(o.maxHold))
	}
	return nil
}

// startMaxHoldTimer starts the timer for the maximum hold time.
func (h *hold) startMaxHoldTimer(maxHold time.Duration) {
	s := h.session
	maxHold = min(maxHold, maxHoldMax)
	h.maxHoldDeadline = s.now.mono + maxHold
	h.maxHold = maxHold
	h.maxHoldTimer = s.after(maxHold, func() {
		h.checkMaxHold()
		// Give the user this long to stop.
		h.maxHoldTimer = s.after(s.lease.margin(), h.release)
	})
}

func (h *hold) checkMaxHold() {
	if h.err == nil && h.session.now.mono >= h.maxHoldDeadline {
		h.lose(nil, "its maximum hold time of "+readable(h.maxHold)+" has expired; increase MaxHold if the work needs longer")
	}
}
