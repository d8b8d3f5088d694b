// Package wire implements the connection between a client and a member, and its messages. The wire format is specified
// in docs/internals/client-protocol.md.
package wire

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
)

const (
	frameMaxBytes = 4 << 20
	// Time after which a member drops a call. The client has shorter timeouts of its own.
	deadlineSeconds = 3600
)

// Call is a request whose response has type T.
type Call[T any] struct {
	method uint64
	encode func(*encoder)
	decode func(*decoder) T
	// The response is a plain T, not a Result that may contain a refusal.
	isNeverRefused bool
}

// Conn is a connection to a member. It is safe for concurrent use.
type Conn struct {
	// Endpoint is the address that was dialled.
	Endpoint string
	Welcome

	// The raw socket, and the stream on top of it. They differ only with TLS.
	socket, stream net.Conn
	reader         *bufio.Reader
	done           chan struct{}
	bytesReceived  atomic.Uint64

	mu          sync.Mutex
	unwritten   []byte
	lastID      uint64
	unanswered  map[uint64]func(*decoder)
	beforeWrite func() []chan struct{}
	err         error
	// Whether a goroutine is running write. An idle connection has none.
	isWriting bool
	// Whether Wake has been called since beforeWrite last started.
	isWoken bool
	// The previous write's buffer, kept for reuse.
	spareBuffer []byte
}

func newConn(endpoint string, socket net.Conn) *Conn {
	return &Conn{Endpoint: endpoint, socket: socket, stream: socket, done: make(chan struct{}),
		unanswered: map[uint64]func(*decoder){}}
}

func (c *Conn) start() { go func() { c.Close(c.read()) }() }

// Send starts a call without blocking. The connection's goroutine calls answered, unless the connection closes or the
// call is cancelled first.
func Send[T any](c *Conn, call Call[T], answered func(T, *Refusal)) (id uint64) {
	c.mu.Lock()
	c.lastID++
	id = c.lastID
	c.unwritten = call.appendFrame(c.unwritten, c.lastID)
	c.unanswered[c.lastID] = func(d *decoder) {
		if answer, refusal := call.readAnswer(d); d.err == nil {
			answered(answer, refusal)
		}
	}
	c.startWriter()
	c.mu.Unlock()
	return id
}

// Cancel tells the member to drop a call. It returns false if the response has already arrived.
func (c *Conn) Cancel(id uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unanswered[id] == nil {
		return false
	}
	delete(c.unanswered, id)
	c.unwritten = appendFrame(c.unwritten, func(e *encoder) {
		e.uint(1)
		e.untraced(id)
	})
	c.startWriter()
	return true
}

// CancelAll cancels all calls, and removes the BeforeWrite callback.
func (c *Conn) CancelAll() {
	c.mu.Lock()
	c.beforeWrite = nil
	var ids []uint64
	for id := range c.unanswered {
		ids = append(ids, id)
	}
	c.mu.Unlock()
	for _, id := range ids {
		c.Cancel(id)
	}
}

// Do makes a call and waits for its response. A refusal is returned as a *Refusal error.
func Do[T any](ctx context.Context, c *Conn, call Call[T]) (T, error) { return Start(c, call)(ctx) }

// Start is like Do, but returns a function that waits for the response.
func Start[T any](c *Conn, call Call[T]) func(context.Context) (T, error) {
	var result, nothing T
	errs := make(chan error, 1)
	Send(c, call, func(answer T, refusal *Refusal) {
		if result = answer; refusal != nil {
			errs <- refusal
		}
		close(errs)
	})
	return func(ctx context.Context) (T, error) {
		select {
		case err := <-errs:
			return result, err
		case <-ctx.Done():
			return nothing, ctx.Err()
		case <-c.done:
		}
		// A member may close the connection right after responding.
		select {
		case err := <-errs:
			return result, err
		default:
			return nothing, c.Err()
		}
	}
}

// BeforeWrite sets a callback that can add calls before each write. Making calls as late as possible produces larger
// batches. The connection closes the returned channels after that write.
func (c *Conn) BeforeWrite(add func() []chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.beforeWrite = add
}

// Wake schedules a call to the BeforeWrite callback.
func (c *Conn) Wake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isWoken = true
	c.startWriter()
}

// startWriter must be called with the mutex held.
func (c *Conn) startWriter() {
	if !c.isWriting {
		c.isWriting = true
		go c.write()
	}
}

// Close closes the connection without blocking. Only the first cause is recorded.
func (c *Conn) Close(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = cause
		close(c.done)
		// Closing the TLS stream instead would block if the member hangs.
		c.socket.Close()
	}
}

// Done returns a channel that is closed when the connection closes.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Received returns the number of bytes received so far. It keeps growing while a long response arrives over a slow
// link.
func (c *Conn) Received() uint64 { return c.bytesReceived.Load() }

// countedStream reads from a connection's stream, and counts the bytes.
type countedStream struct{ conn *Conn }

func (s countedStream) Read(buffer []byte) (int, error) {
	n, err := s.conn.stream.Read(buffer)
	s.conn.bytesReceived.Add(uint64(n))
	return n, err
}

// Err returns the reason why the connection was closed.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// write runs until nothing is left to write.
func (c *Conn) write() {
	c.mu.Lock()
	for c.err == nil && (c.isWoken || len(c.unwritten) > 0) {
		add := c.beforeWrite
		c.isWoken = false
		c.mu.Unlock()
		if err := c.writeOnce(add); err != nil {
			c.Close(err)
		}
		c.mu.Lock()
	}
	c.isWriting = false
	c.mu.Unlock()
}

func (c *Conn) writeOnce(add func() []chan struct{}) error {
	var written []chan struct{}
	if add != nil {
		written = add()
	}
	c.mu.Lock()
	frames := c.unwritten
	c.unwritten, c.spareBuffer = c.spareBuffer[:0], frames
	c.mu.Unlock()
	if len(frames) > 0 {
		if _, err := c.stream.Write(frames); err != nil {
			return err
		}
	}
	for _, channel := range written {
		close(channel)
	}
	return nil
}

func (c *Conn) read() error {
	for {
		frame, err := readFrame(c.reader)
		if err != nil {
			return err
		}
		d := &decoder{bytes: frame}
		id := readEnvelope(d)
		c.mu.Lock()
		answered := c.unanswered[id]
		wasUsed := id != 0 && id <= c.lastID
		delete(c.unanswered, id)
		c.mu.Unlock()
		if !wasUsed {
			d.fail("a response has the unknown request ID %d", id)
		} else if answered == nil {
			// The response arrived after its call was cancelled.
			continue
		} else if d.err == nil {
			answered(d)
		}
		if d.err != nil {
			return d.err
		}
	}
}

func readFrame(reader io.Reader) ([]byte, error) {
	var header [4]byte
	if _, err := io.ReadFull(reader, header[:]); err != nil {
		return nil, &readError{"", err}
	}
	length := binary.BigEndian.Uint32(header[:])
	if length > frameMaxBytes {
		return nil, Malformed("a frame of %d bytes exceeds the limit of %d", length, frameMaxBytes)
	}
	frame := make([]byte, length)
	if _, err := io.ReadFull(reader, frame); err != nil {
		return nil, &readError{" in the middle of a message", err}
	}
	return frame, nil
}

func appendFrame(frames []byte, encode func(*encoder)) []byte {
	start := len(frames)
	e := &encoder{append(frames, 0, 0, 0, 0)}
	encode(e)
	binary.BigEndian.PutUint32(e.bytes[start:], uint32(len(e.bytes)-start-4))
	return e.bytes
}

func (call Call[T]) appendFrame(frames []byte, id uint64) []byte {
	return appendFrame(frames, func(e *encoder) {
		// The variant is Call rather than Cancel, followed by the deadline in seconds and nanoseconds.
		e.uint(0)
		e.uint(deadlineSeconds)
		e.uint(0)
		e.untraced(id)
		e.uint(call.method)
		if call.encode != nil {
			call.encode(e)
		}
	})
}

// untraced writes zero trace and span IDs, the "not sampled" flag, and the call's ID.
func (e *encoder) untraced(id uint64) {
	e.bytes = append(e.bytes, make([]byte, 16)...)
	e.uint(0)
	e.uint(1)
	e.uint(id)
}

// readEnvelope returns the ID of the call that a frame responds to.
func readEnvelope(d *decoder) uint64 {
	id := d.uint()
	if d.bool() {
		d.uint32()
		if detail := d.string(); d.err == nil {
			d.err = fmt.Errorf("the member dropped a call: %s", detail)
		}
	}
	return id
}

func (call Call[T]) readAnswer(d *decoder) (answer T, refusal *Refusal) {
	if method := d.uint(); method != call.method {
		d.fail("request %d got the response to request %d", call.method, method)
	}
	if !call.isNeverRefused && d.bool() {
		refusal = readRefusal(d)
	} else if call.decode != nil {
		answer = call.decode(d)
	}
	if len(d.bytes) > 0 {
		d.fail("the response has %d trailing bytes", len(d.bytes))
	}
	return answer, refusal
}
