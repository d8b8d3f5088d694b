//go:build !linux

package plumeria

import "syscall"

// useAllPorts does nothing, because only Linux prefers half of its local ports.
func useAllPorts(_, _ string, _ syscall.RawConn) error { return nil }
