package wire

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
)

const (
	magic   = "PLUMERIA"
	version = 1
	// The protocol revision used by version 0.2.0.
	revisionMin = 11
	roleClient  = 2
	// Length of the revision field in a welcome that accepts the client.
	revisionBytes = 4
	// Most responses fit in this buffer. The rest of a larger frame bypasses it.
	readBufferBytes = 1024
)

var (
	// ErrTooOld means that the member's revision is too low.
	ErrTooOld = errors.New("upgrade the cluster to 0.2.0 first")
	// ErrTLS means that the client's and the member's TLS settings do not match.
	ErrTLS = errors.New("TLS error")
)

// Cluster is a cluster ID. It is zero until a member has joined a cluster.
type Cluster struct{ high, low uint64 }

func (c Cluster) String() string { return fmt.Sprintf("%016x%016x", c.high, c.low) }

// HasNameOf reports whether both clusters have the same name. The lower half of an ID is a hash of that name.
func (c Cluster) HasNameOf(other Cluster) bool { return c.low == other.low }

// Welcome identifies the member that accepted the connection.
type Welcome struct {
	Cluster Cluster
	Member  uint64
	// Whether the client may keep spare connections even though it connected through a forwarding port.
	AllowsSpares bool
}

// Unwelcome is the error for a member that has identified its cluster, but cannot serve this client.
type Unwelcome struct {
	Cluster Cluster
	Cause   error
}

func (u *Unwelcome) Error() string { return u.Cause.Error() }
func (u *Unwelcome) Unwrap() error { return u.Cause }

// Dial connects to HOST:PORT or unix:PATH and exchanges the first frames. config is nil without TLS. If early is not
// nil, it may start calls, which are written together with the hello.
func Dial(ctx context.Context, dial func(context.Context, string, string) (net.Conn, error), endpoint string,
	wanted MemberSet, config *tls.Config, early func(*Conn)) (*Conn, error) {
	network, address := "tcp", endpoint
	if path, ok := strings.CutPrefix(endpoint, "unix:"); ok {
		network, address = "unix", path
	}
	socket, err := dial(ctx, network, address)
	if failed, ok := errors.AsType[*net.OpError](err); ok && failed.Timeout() {
		return nil, context.DeadlineExceeded
	} else if ok {
		// The caller adds the address to the message.
		return nil, failed.Err
	} else if err != nil {
		return nil, err
	}
	c := newConn(endpoint, socket)
	greeted := make(chan error, 1)
	go func() { greeted <- c.greet(wanted, config, early) }()
	select {
	case err = <-greeted:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		socket.Close()
		return nil, err
	}
	c.start()
	return c, nil
}

func (c *Conn) greet(wanted MemberSet, config *tls.Config, early func(*Conn)) (err error) {
	if config != nil {
		stream := tls.Client(c.socket, wanted.offerIn(config))
		if err := stream.Handshake(); err != nil {
			return handshakeError(err)
		}
		c.stream = stream
	}
	c.reader = bufio.NewReaderSize(countedStream{c}, readBufferBytes)
	if _, err = c.stream.Write(append(hello(wanted), c.earlyFrames(early)...)); err == nil {
		c.Welcome, err = readWelcome(c.reader)
	}
	// In TLS 1.3, the client only learns that its certificate was rejected on the first read.
	if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
		return fmt.Errorf("%w: the member rejected the client's certificate (%v); check that the certificate "+
			"is current, and was issued by this cluster's CA", ErrTLS, alert.Err)
	} else if config != nil && errors.Is(err, ErrTLS) {
		return fmt.Errorf("%w: the member received unencrypted data; %s", ErrTLS, noTLSTerminationHint)
	} else if config != nil && isDisconnect(err) {
		return fmt.Errorf("%w; %s", err, passThroughHint)
	}
	return err
}

// earlyFrames returns the encoded calls that early starts. No other goroutine is using the connection yet.
func (c *Conn) earlyFrames(early func(*Conn)) (frames []byte) {
	if early != nil {
		c.isWriting = true
		early(c)
		frames, c.unwritten, c.isWriting = c.unwritten, nil, false
	}
	return frames
}

// readError is a failed read. Its message says that the connection was closed, instead of just "EOF".
type readError struct {
	// Text that follows "the connection" in the message.
	detail string
	cause  error
}

func (e *readError) Error() string {
	if errors.Is(e.cause, io.EOF) || errors.Is(e.cause, io.ErrUnexpectedEOF) {
		return "the server closed the connection" + e.detail
	}
	return fmt.Sprintf("the connection failed (%v)%s", e.cause, e.detail)
}

func (e *readError) Unwrap() error { return e.cause }

func isDisconnect(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.As(err, new(syscall.Errno))
}

func handshakeError(err error) error {
	switch {
	case isDecline(err):
		return errDeclined
	case errors.As(err, new(tls.RecordHeaderError)):
		// A member without TLS would not respond at all.
		return fmt.Errorf("%w: the server does not speak TLS; %s", ErrTLS, memberPortHint)
	case isDisconnect(err):
		return errors.New("the connection closed during the TLS handshake; check that the member is running " +
			"with TLS (a load balancer may be full, or have no healthy member)")
	case strings.HasSuffix(err.Error(), "error decoding message"):
		// The member received other bytes ahead of the client's. The alert type is not exported, so match on the text.
		return fmt.Errorf("%w: the member could not decode the handshake; %s", ErrTLS, disableProxyHint)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Errorf("%w: %v; %s", ErrTLS, err, wrongCAHint)
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Errorf("%w: %v; %s", ErrTLS, err, wrongNameHint)
	case errors.As(err, new(x509.CertificateInvalidError)):
		return fmt.Errorf("%w: %v", ErrTLS, err)
	}
	return fmt.Errorf("%w: %v; %s", ErrTLS, err, noTLSTerminationHint)
}

// hello encodes the client's first message, leaving the cluster and sender fields zero.
func hello(wanted MemberSet) []byte {
	head := append(append([]byte(magic), version, 0, roleClient), make([]byte, 16+8)...)
	return append(binary.LittleEndian.AppendUint64(head, uint64(wanted)), make([]byte, 8)...)
}

func readWelcome(reader io.Reader) (Welcome, error) {
	var head [len(magic) + 2 + 1 + 16 + 8 + 2]byte
	// Another protocol may send fewer bytes and then wait, so check the first bytes before reading the rest.
	_, err := io.ReadFull(reader, head[:2])
	switch {
	case err == nil && (head[0] == 0x15 || head[0] == 0x16) && head[1] == 3:
		return Welcome{}, fmt.Errorf("%w: the member accepts only TLS, but this client has no certificate; set "+
			"LOCK_CREDENTIALS, or LOCK_TLS_CERT, LOCK_TLS_KEY and LOCK_TLS_CA", ErrTLS)
	case err == nil && head[0] == magic[0]:
		_, err = io.ReadFull(reader, head[2:])
	}
	if err != nil {
		return Welcome{}, &readError{" without responding", err}
	}
	if !bytes.HasPrefix(head[:], []byte(magic)) {
		return Welcome{}, errors.New("the server does not speak Plumeria's protocol; " + memberPortHint)
	}
	if theirs := binary.LittleEndian.Uint16(head[8:]); theirs != version {
		return Welcome{}, fmt.Errorf("the member uses protocol version %d, but this client uses %d; "+
			"upgrade the older one", theirs, version)
	}
	rest := make([]byte, binary.LittleEndian.Uint16(head[35:]))
	if _, err := io.ReadFull(reader, rest); err != nil {
		return Welcome{}, &readError{" during the handshake; check the member's log", err}
	}
	cluster := Cluster{binary.LittleEndian.Uint64(head[19:]), binary.LittleEndian.Uint64(head[11:])}
	if head[10] != 0 {
		return Welcome{}, &Unwelcome{cluster, fmt.Errorf("the member refused the connection: %s",
			bytes.ToValidUTF8(rest, []byte("?")))}
	}
	var revision uint32
	if len(rest) >= revisionBytes {
		revision = binary.LittleEndian.Uint32(rest)
	}
	if revision < revisionMin {
		return Welcome{}, &Unwelcome{cluster, fmt.Errorf("the member runs a version older than 0.2.0 "+
			"(protocol revision %d, but %d is required); %w", revision, revisionMin, ErrTooOld)}
	}
	return Welcome{
		Cluster:      cluster,
		Member:       binary.LittleEndian.Uint64(head[27:]),
		AllowsSpares: len(rest) > revisionBytes && rest[revisionBytes] == 1,
	}, nil
}
