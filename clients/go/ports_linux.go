package plumeria

import "syscall"

const (
	// IP_LOCAL_PORT_RANGE, which also applies to IPv6.
	localPortRangeOption = 51
	// A lower bound of 1 and no upper bound, so the system's own port range still applies.
	anyLocalPort = 1
)

// useAllPorts lets connect choose from all local ports at once. By default, Linux searches the even ones first, so once
// a host has about 14,000 connections to one address, each additional connect takes milliseconds of CPU time. During a
// failover, that would starve the clients whose spare connections already work.
func useAllPorts(_, _ string, socket syscall.RawConn) error {
	return socket.Control(func(descriptor uintptr) {
		// Older kernels and Unix sockets lack the option, and work without it.
		_ = syscall.SetsockoptInt(int(descriptor), syscall.IPPROTO_IP, localPortRangeOption, anyLocalPort)
	})
}
