package plumeria

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Client is a connection to a cluster. Create one for your whole application. It is safe for concurrent use.
//
// A client has one session at a time. If the cluster ends the session, its guards become permanently invalid, and the
// next call opens a new session.
type Client struct {
	config       Config
	certificates *certificates
	route        route
	log          callQueue
	events       events
	lineage      lineage
	warningTimes warningTimes
	refusals     refusals
	// Number of withHolder calls in progress.
	holderLookups atomic.Int32
	// Notified whenever the session's state changes.
	changes broadcast
	// Nil while the client has no session.
	current atomic.Pointer[session]
	// Cancelled when the client is closed.
	context context.Context
	cancel  context.CancelFunc

	mu      sync.Mutex
	opening *opening

	// Whether Connect has returned the client.
	isHandedOut bool

	closeOnce  sync.Once
	closeError error
}

// opening is one attempt to open a session. All callers that need a session share it.
type opening struct {
	done chan struct{}
	err  error
}

// Connect creates a client and opens a session. The context applies only to this call; give it a deadline to wait out
// an outage (see [Config.ConnectTimeout]). The caller must call [Client.Close].
func Connect(ctx context.Context, config Config) (*Client, error) {
	if err := config.complete(); err != nil {
		return nil, err
	}
	certificates, err := config.readCertificates()
	if err != nil {
		return nil, err
	}
	// fmt does not call String on unexported fields, so it could print these copies of the key if the client kept them.
	config.Credentials = ""
	config.parsedCredentials = credentials{}
	c := &Client{config: config, certificates: certificates}
	c.route.configured = config.Endpoints
	c.lineage.staleSections = map[string][]*hold{}
	c.lineage.tries = pendingTries{}
	c.lineage.longWaits.loggedNames = map[string]struct{}{}
	c.context, c.cancel = context.WithCancel(context.Background())
	if _, err := c.session(ctx, func() time.Duration { return untilDeadline(ctx, 0) }); err != nil {
		// A newly opened session holds nothing, so the caller need not wait for it to close.
		go c.Close()
		if failure, ok := err.(*Error); ok && len(config.Endpoints) == 1 {
			failure.Reason = wire.WithOwnPortRemedy(failure.Reason)
		}
		return nil, err
	}
	c.isHandedOut = true
	if counter, counts := config.Listener.(UseCounter); counts {
		c.events.endCounting = counter.BeginCounting(c.currentUses)
	}
	return c, nil
}

// Close releases all locks and permits. Go has no exit handlers, so call Close before your process exits. Otherwise,
// its locks, including cached ones, remain held until the lease expires.
//
// Close cancels all waits and invalidates all guards. It waits for work running under [Client.Do] and similar calls,
// for at most one lease or 15 s, whichever is shorter. If the work itself calls Close on its own goroutine, Close does
// not wait for it, and it continues without its lock. A lock whose work does not stop in time remains held, as after a
// crash, and no hook runs for it.
//
// Close then waits for guards that have guaranteed a time through ValidFor, for the revoke hooks, and about 5 s for a
// primary. If it returns an error, locks remain held until the lease expires. Later calls return the same result.
func (c *Client) Close() error {
	// This comes first, because another Close call may already be waiting for this caller.
	if s := c.current.Load(); s != nil {
		s.stopOwnWork()
	}
	c.closeOnce.Do(func() {
		c.mu.Lock()
		c.cancel()
		attempt := c.opening
		c.mu.Unlock()
		if attempt != nil {
			<-attempt.done
		}
		if s := c.current.Load(); s != nil {
			if c.closeError = s.close(); c.closeError != nil {
				c.warn("plumeria: session %d is closed, but its locks will not be freed until its lease expires: %v",
					s.id, c.closeError)
			} else {
				c.logInfo("plumeria: session %d is closed", s.id)
			}
		}
		if c.isHandedOut {
			c.onChange(ChangeClosed)
		}
		c.events.drain()
		if c.events.endCounting != nil {
			c.events.endCounting()
		}
		c.log.drain()
	})
	return c.closeError
}

// beginOpenAttempt returns nil if the client is closed.
func (c *Client) beginOpenAttempt() *opening {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.context.Err() != nil {
		return nil
	}
	if c.opening == nil {
		attempt := &opening{done: make(chan struct{})}
		c.opening = attempt
		go func() {
			if c.current.Load() == nil {
				attempt.err = c.open()
			}
			c.mu.Lock()
			c.opening = nil
			c.mu.Unlock()
			close(attempt.done)
		}()
	}
	return c.opening
}

// open opens a session, and makes it the current one.
func (c *Client) open() error {
	c.lineage.mu.Lock()
	seen := c.lineage.greatestToken
	c.lineage.mu.Unlock()
	ctx, cancel := context.WithTimeout(c.context, c.config.ConnectTimeout)
	defer cancel()
	// A short-lived job needs only the connection to the primary.
	others := newPool(c)
	opener := newOpener(c)
	defer others.close()
	others.startEarlyCalls = opener.sendEarly
	conn, err := newSearch(others, opener.greet, nil, nil).run(ctx)
	if err != nil {
		return err
	}
	own := opener.openedOn(conn)
	if own.session <= seen {
		return rejectTokenRegression(ctx, conn, own.session, seen)
	}
	s := newSession(c, own.session, own.nonce, own.lease)
	s.cluster = conn.Cluster
	c.logInfo("plumeria: session %d is open at %s", s.id, conn.Endpoint)
	c.onChange(ChangeConnected)
	// Store the session before starting it, because a session clears this pointer when it ends.
	c.current.Store(s)
	go s.stayConnected(s.attach(conn, false))
	return nil
}
