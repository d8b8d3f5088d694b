// Package wire implements the connection between a client and a member, and its messages.
// docs/internals/client-protocol.md specifies the bytes.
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

// Call is a request whose answer has the type T.
type Call[T any] struct {
	method uint64
	encode func(*encoder)
	decode func(*decoder) T
	// The answer is T itself, not a Result with a refusal.
	neverRefused bool
}

// Conn is a connection to a member. It is safe for concurrent use.
type Conn struct {
	// Endpoint is the address that was dialled.
	Endpoint string
	Welcome

	// The socket, and the stream on it, which differs with TLS.
	socket, stream net.Conn
	reader         *bufio.Reader
	done           chan struct{}
	received       atomic.Uint64

	mu          sync.Mutex
	unwritten   []byte
	lastID      uint64
	unanswered  map[uint64]func(*decoder)
	beforeWrite func() []chan struct{}
	err         error
	// Whether a goroutine runs write. An idle connection has none.
	isWriting bool
	// Whether Wake was called since the last call of beforeWrite began.
	isWoken bool
	// Buffer of the previous write, for reuse.
	spare []byte
}

func newConn(endpoint string, socket net.Conn) *Conn {
	return &Conn{Endpoint: endpoint, socket: socket, stream: socket, done: make(chan struct{}),
		unanswered: map[uint64]func(*decoder){}}
}

func (c *Conn) start() { go func() { c.Close(c.read()) }() }

// Send starts a call and does not block. The connection's goroutine calls answered, unless the
// connection ends or the call is cancelled first.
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

// Cancel makes the member drop a call. It returns false if the answer has arrived.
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

// CancelAll cancels all calls, and removes the function of BeforeWrite.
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

// Do makes a call and waits for its answer. A refusal is an error of the type *Refusal.
func Do[T any](ctx context.Context, c *Conn, call Call[T]) (T, error) { return Start(c, call)(ctx) }

// Start is like Do, but returns the function that waits.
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
		// A member can close the connection directly after its answer.
		select {
		case err := <-errs:
			return result, err
		default:
			return nothing, c.Err()
		}
	}
}

// BeforeWrite sets a function that can add calls before each write. Calls that are made as late as
// possible form larger batches. The connection closes the returned channels after that write.
func (c *Conn) BeforeWrite(add func() []chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.beforeWrite = add
}

// Wake causes a call of the function of BeforeWrite.
func (c *Conn) Wake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isWoken = true
	c.startWriter()
}

// startWriter needs the mutex.
func (c *Conn) startWriter() {
	if !c.isWriting {
		c.isWriting = true
		go c.write()
	}
}

// Close ends the connection and does not block. The first cause counts.
func (c *Conn) Close(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = cause
		close(c.done)
		// Closing a TLS stream would wait for a member that hangs.
		c.socket.Close()
	}
}

// Done is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Received returns the number of bytes that have arrived. It also grows during a long answer on a slow link.
func (c *Conn) Received() uint64 { return c.received.Load() }

// countedStream reads the stream of a connection.
type countedStream struct{ conn *Conn }

func (s countedStream) Read(buffer []byte) (int, error) {
	n, err := s.conn.stream.Read(buffer)
	s.conn.received.Add(uint64(n))
	return n, err
}

// Err returns why the connection has ended.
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
	c.unwritten, c.spare = c.spare[:0], frames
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
			// The answer has crossed the cancel of its call.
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
		// A request and not a cancel, with a deadline in seconds and nanoseconds.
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

// untraced writes no trace id, no span id, "not sampled", and the id of a call.
func (e *encoder) untraced(id uint64) {
	e.bytes = append(e.bytes, make([]byte, 16)...)
	e.uint(0)
	e.uint(1)
	e.uint(id)
}

// readEnvelope returns the id of the call that a frame answers.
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
	if !call.neverRefused && d.bool() {
		refusal = readRefusal(d)
	} else if call.decode != nil {
		answer = call.decode(d)
	}
	if len(d.bytes) > 0 {
		d.fail("the response has %d trailing bytes", len(d.bytes))
	}
	return answer, refusal
}
