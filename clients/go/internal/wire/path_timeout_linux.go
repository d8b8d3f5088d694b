package wire

import (
	"syscall"
	"time"
)

// TCP_USER_TIMEOUT, which package syscall lacks on some architectures.
const tcpUserTimeout = 0x12

// SetPathTimeout makes the connection fail if the other host does not acknowledge its bytes within this time. Zero
// restores the system's default. It does nothing unless the socket is a TCP socket.
func (c *Conn) SetPathTimeout(timeout time.Duration) {
	socket, isSystemSocket := c.socket.(syscall.Conn)
	if !isSystemSocket {
		return
	}
	if raw, err := socket.SyscallConn(); err == nil {
		raw.Control(func(descriptor uintptr) {
			syscall.SetsockoptInt(int(descriptor), syscall.IPPROTO_TCP, tcpUserTimeout, int(timeout.Milliseconds()))
		})
	}
}
