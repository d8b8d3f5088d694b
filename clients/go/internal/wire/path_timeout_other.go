//go:build !linux

package wire

import "time"

// SetPathTimeout does nothing, because only Linux has TCP_USER_TIMEOUT.
func (c *Conn) SetPathTimeout(time.Duration) {}
