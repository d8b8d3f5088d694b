package plumeria

import (
	"net"
	"syscall"
	"testing"
)

func TestConnectionsUseOddAndEvenLocalPorts(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	dialer := net.Dialer{Control: useAllPorts}
	parities := map[int]bool{}
	for range 64 {
		conn := must(dialer.Dial("tcp", listener.Addr().String()))(t).(*net.TCPConn)
		defer conn.Close()
		var err error
		check(t, must(conn.SyscallConn())(t).Control(func(descriptor uintptr) {
			_, err = syscall.GetsockoptInt(int(descriptor), syscall.IPPROTO_IP, localPortRangeOption)
		}))
		if err != nil {
			t.Skip("this kernel has no IP_LOCAL_PORT_RANGE")
		}
		parities[conn.LocalAddr().(*net.TCPAddr).Port%2] = true
	}
	equal(t, len(parities), 2)
}
