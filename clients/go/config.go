package plumeria

import (
	"cmp"
	"context"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"example.org/plumeria/clients/go/internal/testhook"
)

// Config holds a client's settings. The zero value reads the same environment variables as lockctl.
//
// Logf, Dial and OnSessionLost run on the client's goroutines, so a panic in them crashes the process. Dial and
// OnRevoke must return an error instead of stopping their goroutine, as t.Fatal does.
type Config struct {
	// Endpoints lists member addresses, as HOST:PORT or unix:PATH. Default: LOCK_ENDPOINTS, or else the addresses used
	// by "lock-server dev".
	Endpoints []string
	// Name identifies the lock holder to operators, in at most 255 bytes. Default: the name of the executable.
	Name string
	// Lease is how long locks remain held if the process crashes, from 500 ms to 1 h. Without an [OutageGrace], a guard
	// is only guaranteed to survive an outage of up to 65 % of the lease. Default: 15 s.
	Lease time.Duration
	// LockDelay is extra time, up to 1 h, for which an expired session's exclusive locks remain held. Use it for
	// resources that cannot check fencing tokens.
	LockDelay time.Duration
	// ConnectTimeout limits how long a client without a session searches for a primary. By default, Connect and
	// blocking acquire calls search until their context's deadline. Without a deadline, a call searches for 10 s, or
	// for its [OutageGrace] if that is longer, and a claim searches for an hour.
	ConnectTimeout time.Duration

	// Credentials is the line in the "credentials" file written by "lock-server setup", which contains the endpoints
	// and everything needed for TLS. The other settings override it. Default: LOCK_CREDENTIALS.
	Credentials string
	// TLSCert, TLSKey and TLSCA are PEM files containing the client's certificate, its key, and the members' CA. New
	// connections pick up changes to the files. Without them, connections are not encrypted. Defaults: LOCK_TLS_CERT,
	// LOCK_TLS_KEY and LOCK_TLS_CA.
	TLSCert, TLSKey, TLSCA string
	// TLSCluster is the cluster's name in the members' certificates. Default: LOCK_TLS_CLUSTER, or
	// else "plumeria".
	TLSCluster string

	// Caching controls whether the client keeps locks between acquisitions. Default: [AlwaysCache] if OnRevoke,
	// CacheLocks or CacheIdle is set, otherwise [HotCache].
	Caching Caching
	// CacheLocks is the maximum number of idle locks that the client caches. Default: 100,000.
	CacheLocks int
	// CacheIdle is how long the client may cache an idle lock. Default: 1 h.
	CacheIdle time.Duration

	// OnRevoke is the revoke hook, which runs before the client gives back a lock that was used. Use it to flush the
	// data that the lock protects. If it fails or panics, the client keeps the lock and retries after a pause.
	//
	// The hook's context is cancelled when it is no longer safe to write, or after FlushTimeout. Hooks for different
	// locks run concurrently. A hook may acquire other locks using its context, even while the client is closing, but a
	// call that would wait for the hook's own lock fails with [ErrInvalid].
	OnRevoke func(context.Context, *Revocation) error
	// FlushTimeout limits each call to OnRevoke. Default: 10 s.
	FlushTimeout time.Duration
	// OnSessionLost is called on its own goroutine when the cluster ends a session. The session's cached locks are
	// already lost, and OnRevoke is not called for them.
	OnSessionLost func()
	// Listener is notified of every acquisition and session change. It may also implement [WaitTracer] and
	// [UseCounter].
	Listener Listener
	// Logf receives one line for each session change, failed hook, or wait that reaches 5 s. Default: [log.Printf],
	// omitting the lines about a session's start and normal end.
	Logf func(format string, arguments ...any)
	// Strict is for tests. It makes [Database.Fenced] fail with [ErrUnsafeTransaction] if the work did not use the
	// transaction, which normally causes only a warning. See also [Allow].
	Strict bool
	// Dial opens connections, for example through a proxy. Default: the DialContext method of a [net.Dialer].
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// The parsed value of Credentials or LOCK_CREDENTIALS.
	parsedCredentials credentials
	// Whether a call may search for longer than ConnectTimeout, because the application did not set it.
	mayOutlastConnectTimeout bool
	// Lets tests replace the clocks.
	clock func() instant
	// Tests add this to response timeouts, so that a slow host does not look like an outage.
	extraTimeout time.Duration
	// Tests delay the backstop by this much, so that a slow election does not trigger dials.
	backstopDelay time.Duration
	// Lets tests replace the process-wide descriptor budget.
	descriptors *descriptorBudget
}

const (
	defaultLease = 15 * time.Second
	leaseMin     = 500 * time.Millisecond
	leaseMax     = time.Hour
	lockDelayMax = time.Hour
	// Maximum length of a lock, client or host name.
	nameMaxBytes = 255
	devCluster   = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"
)

// complete applies environment variables and defaults, and validates the result.
func (c *Config) complete() error {
	if err := c.completeCredentials(); err != nil {
		return err
	}
	if err := c.completeEndpoints(); err != nil {
		return err
	}
	if c.Caching == 0 && (c.OnRevoke != nil || c.CacheLocks != 0 || c.CacheIdle != 0) {
		c.Caching = AlwaysCache
	}
	if len(os.Args) > 0 {
		c.Name = cmp.Or(c.Name, sanitizeName(filepath.Base(os.Args[0])))
	}
	c.Caching = cmp.Or(c.Caching, HotCache)
	c.Lease = cmp.Or(c.Lease, defaultLease)
	c.mayOutlastConnectTimeout = c.mayOutlastConnectTimeout || c.ConnectTimeout == 0
	c.ConnectTimeout = cmp.Or(c.ConnectTimeout, 10*time.Second)
	c.FlushTimeout = cmp.Or(c.FlushTimeout, 10*time.Second)
	c.CacheLocks = cmp.Or(c.CacheLocks, 100_000)
	c.CacheIdle = cmp.Or(c.CacheIdle, time.Hour)
	c.TLSCert = cmp.Or(c.TLSCert, c.envValue("LOCK_TLS_CERT"))
	c.TLSKey = cmp.Or(c.TLSKey, c.envValue("LOCK_TLS_KEY"))
	c.TLSCA = cmp.Or(c.TLSCA, c.envValue("LOCK_TLS_CA"))
	c.TLSCluster = cmp.Or(c.TLSCluster, c.envValue("LOCK_TLS_CLUSTER"), c.parsedCredentials.cluster, "plumeria")
	if c.Dial == nil {
		c.Dial = (&net.Dialer{Control: useAllPorts}).DialContext
	}
	if c.clock == nil {
		c.clock = readClocks
	}
	switch {
	case c.Lease < leaseMin || c.Lease > leaseMax:
		return outOfRange("Lease", c.Lease, leaseMin, leaseMax)
	case c.LockDelay < 0 || c.LockDelay > lockDelayMax:
		return outOfRange("LockDelay", c.LockDelay, 0, lockDelayMax)
	case c.ConnectTimeout < 0:
		return negativeValueError("ConnectTimeout", readable(c.ConnectTimeout))
	case c.FlushTimeout < 0:
		return negativeValueError("FlushTimeout", readable(c.FlushTimeout))
	case c.CacheIdle < 0:
		return negativeValueError("CacheIdle", readable(c.CacheIdle))
	case c.CacheLocks < 0:
		return negativeValueError("CacheLocks", c.CacheLocks)
	case len(c.Name) > nameMaxBytes:
		return tooLong("the client name", c.Name, nameMaxBytes)
	}
	return c.Caching.check()
}

// envValue returns an environment variable's value, stripped of what env files tend to leave around it: a byte order
// mark, whitespace and one pair of quotes.
func envValue(name string) string {
	value := strings.TrimSpace(strings.TrimPrefix(os.Getenv(name), "\ufeff"))
	if n := len(value); n >= 2 && value[0] == value[n-1] && (value[0] == '"' || value[0] == '\'') {
		return strings.TrimSpace(value[1 : n-1])
	}
	return value
}

// envValue ignores the environment if the application has set Credentials.
func (c *Config) envValue(name string) string {
	if c.Credentials != "" {
		return ""
	}
	return envValue(name)
}

func (c *Config) completeCredentials() (err error) {
	source, line := "Config.Credentials", c.Credentials
	if line == "" {
		source, line = "LOCK_CREDENTIALS", envValue("LOCK_CREDENTIALS")
	}
	if line == "" || c.Credentials == testhook.Credentials {
		return nil
	}
	if c.parsedCredentials, err = parseCredentials(line); err != nil {
		return invalid("%s %v", source, err)
	}
	return nil
}

func (c *Config) completeEndpoints() error {
	source, list := "Endpoints", strings.Join(c.Endpoints, ",")
	if len(c.Endpoints) == 0 {
		source, list = "LOCK_ENDPOINTS", c.envValue("LOCK_ENDPOINTS")
		if list == "" && c.parsedCredentials.endpoints != "" {
			source, list = "the credentials", c.parsedCredentials.endpoints
		}
		list = cmp.Or(list, devCluster)
	}
	c.Endpoints = strings.Split(strings.TrimSuffix(strings.TrimSpace(list), ","), ",")
	for i, endpoint := range c.Endpoints {
		c.Endpoints[i] = strings.TrimSpace(endpoint)
		if problem := endpointProblem(c.Endpoints[i]); problem != "" {
			shown := strconv.Quote(c.Endpoints[i])
			// A password can contain commas, so the invalid item may look harmless on its own.
			if looksLikeSecret(list) || looksLikeSecret(c.Endpoints[i]) {
				shown, problem = redactedText, "it looks like a key, a token or a password"
			}
			return invalid("%s in %s is not an address (%s); use HOST:PORT or unix:PATH", shown, source, problem)
		}
	}
	return nil
}

// endpointProblem explains why text is not a valid address, or returns "" if it is one.
func endpointProblem(text string) string {
	isStray := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-._:[]%", r)
	}
	host, port, err := net.SplitHostPort(text)
	switch stray := strings.IndexFunc(text, isStray); {
	case text == "" || text == "unix:":
		return "it is empty"
	case strings.HasPrefix(text, "unix:"):
		return ""
	case strings.Contains(text, "://"):
		return "it is a URL"
	case strings.ContainsAny(text, " \t\n;|"):
		return "separate several addresses with commas"
	case stray >= 0:
		character, _ := utf8.DecodeRuneInString(text[stray:])
		return fmt.Sprintf("it contains the character %+q", character)
	case err != nil && strings.Count(text, ":") > 1 && text[0] != '[':
		return "an IPv6 address must be in brackets, as in [::1]:7101"
	case err != nil:
		return "the port is missing"
	case host == "":
		return "the host is missing"
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return "the port must be a number from 0 to 65535"
	}
	return ""
}

// certificates provides the TLS settings for each new connection.
type certificates struct {
	cert, key, ca, cluster string
	// The PEM text of the certificate, key and CA, or nil for one that is read from a file. If a text is set, its path
	// field holds a label for errors. The texts are functions so that reflection-based printers cannot find the key.
	texts [3]func() []byte

	mu sync.Mutex
	// Result of the last successful read, and the state of the three files just before it.
	last      *tls.Config
	fileInfos [3]os.FileInfo
	// When that certificate expires.
	expiry time.Time
	// The most recently logged failure.
	lastFailure string
}

// opaque hides text inside a function. It returns nil if text is empty.
func opaque(text string) func() []byte {
	if text == "" {
		return nil
	}
	return func() []byte { return []byte(text) }
}

// readCertificates returns nil if the client does not use TLS.
func (c *Config) readCertificates() (*certificates, error) {
	if c.TLSCert == "" && c.TLSKey == "" && c.TLSCA == "" && c.parsedCredentials == (credentials{}) {
		return nil, nil
	}
	// Every handshake error would include the name. A DNS label is limited to 63 bytes.
	if len(c.TLSCluster) > nameMaxBytes {
		return nil, tooLong("TLSCluster (LOCK_TLS_CLUSTER)", c.TLSCluster, nameMaxBytes)
	} else if looksLikeSecret(c.TLSCluster) && (len(c.TLSCluster) > 63 || strings.ContainsAny(c.TLSCluster, "+/=:")) {
		return nil, invalid("TLSCluster (LOCK_TLS_CLUSTER) must be a cluster name, not %s", redactedText)
	}
	files := &certificates{cert: c.TLSCert, key: c.TLSKey, ca: c.TLSCA, cluster: c.TLSCluster}
	names := []string{"TLSCert (LOCK_TLS_CERT)", "TLSKey (LOCK_TLS_KEY)", "TLSCA (LOCK_TLS_CA)"}
	if c.TLSCert == "" && c.TLSKey == "" {
		files.texts[0], files.texts[1] = opaque(c.parsedCredentials.cert), opaque(c.parsedCredentials.key)
	}
	if c.TLSCA == "" {
		files.texts[2] = opaque(c.parsedCredentials.ca)
	}
	var err error
	for i, path := range []*string{&files.cert, &files.key, &files.ca} {
		if files.texts[i] != nil {
			*path = "in the credentials"
			continue
		}
		if *path == "" {
			return nil, invalid("%s is missing; TLS requires a certificate, a key and a CA", names[i])
		}
		if _, err = os.Stat(*path); err != nil && looksLikeSecret(*path) {
			return nil, invalid("%s is not an existing file; set it to the file's path, not its content", names[i])
		}
		// The application may change its working directory later.
		if *path, err = filepath.Abs(*path); err != nil {
			return nil, invalid("%s: %v", names[i], err)
		}
	}
	files.fileInfos = files.stat()
	if files.last, err = files.read(); err != nil {
		return nil, invalid("%v", err)
	}
	return files, nil
}

// current reloads the files if any has changed. Damaged, half-written or expired files never replace working ones.
func (c *certificates) current(logf func(string, ...any)) *tls.Config {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	stamps := c.stat()
	isSame := time.Now().Before(c.expiry)
	for i, now := range stamps {
		old := c.fileInfos[i]
		isSame = isSame && (c.texts[i] != nil ||
			os.SameFile(old, now) && old.Size() == now.Size() && old.ModTime().Equal(now.ModTime()))
	}
	if isSame {
		return c.last
	}
	if config, err := c.read(); err != nil {
		if err.Error() != c.lastFailure {
			logf("plumeria: cannot reload the TLS files, so the client keeps using the previous ones until you "+
				"fix them: %v", err)
		}
		c.lastFailure = err.Error()
	} else {
		c.last = config
		c.fileInfos = stamps
		c.lastFailure = ""
	}
	return c.last
}

// stat returns nil for any file that it cannot find, and leaves it to read to report the cause.
func (c *certificates) stat() (stamps [3]os.FileInfo) {
	for i, path := range []string{c.cert, c.key, c.ca} {
		stamps[i], _ = os.Stat(path)
	}
	return stamps
}

func (c *certificates) pem(part int, path string) ([]byte, error) {
	if c.texts[part] != nil {
		return c.texts[part](), nil
	}
	return os.ReadFile(path)
}

// readIdentity returns the client's certificate chain with its key.
func (c *certificates) readIdentity() (pair tls.Certificate, err error) {
	cert, err := c.pem(0, c.cert)
	if err != nil {
		return pair, fmt.Errorf("cannot read the certificate: %w", err)
	}
	key, err := c.pem(1, c.key)
	if err != nil {
		return pair, fmt.Errorf("cannot read the key: %w", err)
	}
	chain, err := parseCertificates(cert)
	if err != nil {
		return pair, fmt.Errorf("cannot use the certificate %q: %w", c.cert, err)
	}
	if pair.PrivateKey, err = parsePrivateKey(key); err != nil {
		return pair, fmt.Errorf("cannot use the key %q: %w", c.key, err)
	}
	pair.Leaf = chain[0]
	if !isKeyOf(pair.PrivateKey, pair.Leaf) {
		return pair, fmt.Errorf("the key %q does not match the certificate %q; use the key that was created with it, "+
			"and put the certificate first in its file", c.key, c.cert)
	}
	for _, certificate := range chain {
		pair.Certificate = append(pair.Certificate, certificate.Raw)
	}
	return pair, nil
}

func isKeyOf(key crypto.PrivateKey, certificate *x509.Certificate) bool {
	signer, canSign := key.(crypto.Signer)
	if !canSign {
		return false
	}
	// Every public key type in the standard library has this method.
	return signer.Public().(interface{ Equal(crypto.PublicKey) bool }).Equal(certificate.PublicKey)
}

func (c *certificates) read() (*tls.Config, error) {
	pair, err := c.readIdentity()
	if err != nil {
		return nil, err
	}
	if time.Now().After(pair.Leaf.NotAfter) {
		return nil, fmt.Errorf("the certificate %q has expired; renew it", c.cert)
	}
	ca, err := c.pem(2, c.ca)
	if err != nil {
		return nil, fmt.Errorf("cannot read the CA: %w", err)
	}
	authorities, err := parseCertificates(ca)
	if err != nil {
		return nil, fmt.Errorf("cannot use the CA %q: %w", c.ca, err)
	}
	roots := x509.NewCertPool()
	for _, authority := range authorities {
		roots.AddCert(authority)
	}
	c.expiry = pair.Leaf.NotAfter
	return &tls.Config{
		// With the Certificates field, Go would send no certificate to a member that uses another CA, hiding the cause.
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
		RootCAs:              roots,
		// A member's certificate identifies its role, not its host.
		ServerName: "member." + c.cluster,
		MinVersion: tls.VersionTLS13,
		// By default, each dial also computes a P-384 key share, which costs more than the rest of its first message. A
		// member that does not support the first choice can still request that share.
		CurvePreferences: []tls.CurveID{tls.X25519MLKEM768, tls.CurveP384},
	}, nil
}
