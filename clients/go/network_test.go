package plumeria

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"
)

// Calls whose responses the tests tamper with.
const submitCall, openCall, renewCall, waitsCall = 1, 9, 27, 38
const beginRunCall, endRunCall, inUseCall, mailCall = 28, 29, 39, 40

// Length of a welcome that accepts the client.
const welcomeBytes = 41

// network sits between one client and the members. Use its dial method as Config.Dial.
type network struct {
	mu      sync.Mutex
	isCut   bool
	sockets []net.Conn
	// May modify a call's response, starting after the method number. Returning nil closes the connection.
	filter func(method byte, answer []byte) []byte
}

func (n *network) dial(ctx context.Context, kind, address string) (net.Conn, error) {
	socket, err := new(net.Dialer).DialContext(ctx, kind, address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isCut {
		socket.Close()
		return nil, errors.New("the network is cut")
	}
	n.sockets = append(n.sockets, socket)
	return &filteredSocket{Conn: socket, network: n, next: io.LimitReader(socket, welcomeBytes)}, nil
}

// reset closes all connections. If isCut is true, new ones fail.
func (n *network) reset(isCut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, socket := range n.sockets {
		socket.Close()
	}
	n.sockets, n.isCut = nil, isCut
}

func (n *network) setFilter(filter func(byte, []byte) []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.filter = filter
}

// dropNextResponse closes the connection instead of delivering the next response to this call.
func (n *network) dropNextResponse(call byte) {
	var once sync.Once
	n.setFilter(func(method byte, answer []byte) []byte {
		if method == call {
			once.Do(func() { answer = nil })
		}
		return answer
	})
}

func withoutNotices(method byte, answer []byte) []byte {
	if method == mailCall && answer[0] == 0 {
		return []byte{0, 0, 0}
	}
	return answer
}

type filteredSocket struct {
	net.Conn
	network *network
	next    io.Reader
}

func (s *filteredSocket) Read(buffer []byte) (int, error) {
	if n, err := s.next.Read(buffer); n > 0 || err != io.EOF {
		return n, err
	}
	frame, err := readFrame(s.Conn)
	if err != nil {
		return 0, err
	}
	s.network.mu.Lock()
	filter := s.network.filter
	s.network.mu.Unlock()
	if _, idBytes := binary.Uvarint(frame); filter != nil && frame[idBytes] == 0 {
		answer := filter(frame[idBytes+1], frame[idBytes+2:])
		if answer == nil {
			return 0, io.ErrUnexpectedEOF
		}
		frame = append(frame[:idBytes+2], answer...)
	}
	s.next = bytes.NewReader(framed(frame))
	return s.next.Read(buffer)
}

func framed(body []byte) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)
}

func readFrame(reader io.Reader) ([]byte, error) {
	var length uint32
	if err := binary.Read(reader, binary.BigEndian, &length); err != nil {
		return nil, err
	}
	frame := make([]byte, length)
	_, err := io.ReadFull(reader, frame)
	return frame, err
}

func appendVarints(bytes []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		bytes = binary.AppendUvarint(bytes, n)
	}
	return bytes
}

// rawCall makes one call without using the library, and returns the response starting at the method number.
func rawCall(t *testing.T, endpoint string, call []byte) []byte {
	t.Helper()
	socket := must(net.Dial("tcp", endpoint))(t)
	defer socket.Close()
	check(t, socket.SetDeadline(time.Now().Add(deadline)))
	must(socket.Write(append([]byte("PLUMERIA\x01\x00\x02"), make([]byte, 40)...)))(t)
	must(io.ReadFull(socket, make([]byte, welcomeBytes)))(t)
	envelope := appendVarints(append(appendVarints(nil, 0, 60, 0), make([]byte, 16)...), 0, 1, 7)
	must(socket.Write(framed(append(envelope, call...))))(t)
	return must(readFrame(socket))(t)[2:]
}
