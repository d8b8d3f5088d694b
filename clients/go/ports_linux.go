package plumeria

import "syscall"

const (
	// IP_LOCAL_PORT_RANGE, which also applies to IPv6.
	localPortRangeOption = 51
	// The lower bound is 1 and there is no upper one, so the system's own range still decides.
	anyLocalPort = 1
)

// useAllPorts lets a connect choose among all local ports at once. By default, Linux first searches the even ones, so
// once a host has about 14,000 connections to one address, each further connect takes milliseconds of CPU time. In a
// failover, that would starve the clients whose spare connections already work.
func useAllPorts(_, _ string, socket syscall.RawConn) error {
	return socket.Control(func(descriptor uintptr) {
		// Older kernels and Unix sockets lack the option, and work without it.
		_ = syscall.SetsockoptInt(int(descriptor), syscall.IPPROTO_IP, localPortRangeOption, anyLocalPort)
	})
}
