package plumeria

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestEnvironmentVariablesTolerateEnvFileFormatting(t *testing.T) {
	t.Setenv("LOCK_ENDPOINTS", "\ufeff\"a:1, [::1]:2,unix:/run/s,\"\r")
	t.Setenv("LOCK_TLS_CLUSTER", " 'west' ")
	var config Config
	check(t, config.complete())
	equal(t, fmt.Sprint(config.Endpoints, config.TLSCluster), "[a:1 [::1]:2 unix:/run/s]west")

	given := []string{" b:1,c:2", "d:3"}
	config = Config{Endpoints: given}
	check(t, config.complete())
	equal(t, fmt.Sprint(config.Endpoints, given), "[b:1 c:2 d:3] [ b:1,c:2 d:3]")

	t.Setenv("LOCK_ENDPOINTS", "")
	config = Config{}
	check(t, config.complete())
	equal(t, strings.Join(config.Endpoints, ","), devCluster)
}

func TestInvalidSettingsAreRejectedWithTheCause(t *testing.T) {
	refusal := func(config Config) error {
		if err := config.complete(); err != nil {
			return err
		}
		return errorOf(config.readCertificates())
	}
	for list, cause := range map[string]string{
		"localhost": "port is missing", "[::1]": "port is missing", ":7101": "host is missing", "a:port": "a number",
		"a:70000": "a number", "::1:7101": "brackets", "http://a:1": "URL", "a:1;b:2": "commas", "a:1 b:2": "commas",
		"a:1,,b:2": "empty", "unix:": "empty", "db\u20131:80": `'\u2013'`,
	} {
		t.Setenv("LOCK_ENDPOINTS", list)
		expect(t, refusal(Config{}), ErrInvalid, cause)
		expect(t, refusal(Config{}), ErrInvalid, "LOCK_ENDPOINTS")
	}
	t.Setenv("LOCK_ENDPOINTS", "")
	missing := filepath.Join(t.TempDir(), "missing")
	expect(t, refusal(Config{Lease: 15}), ErrInvalid, "not 15 ns")
	expect(t, refusal(Config{LockDelay: 2 * time.Hour}), ErrInvalid, "LockDelay")
	expect(t, refusal(Config{CacheLocks: -1}), ErrInvalid, "negative")
	expect(t, refusal(Config{TLSCert: missing, TLSCA: missing}), ErrInvalid, "LOCK_TLS_KEY")
	expect(t, refusal(Config{TLSCert: missing, TLSKey: missing, TLSCA: missing}), ErrInvalid, missing)
}

// cannedServer returns the address of a server that sends text on every connection.
func cannedServer(t *testing.T, text string) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			socket, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer socket.Close()
				io.WriteString(socket, text)
				io.Copy(io.Discard, socket)
			}()
		}
	}()
	return listener.Addr().String()
}

func welcome(code, rest string) string {
	return "PLUMERIA\x01\x00" + code + strings.Repeat("\x01", 24) + string([]byte{byte(len(rest)), 0}) + rest
}

func TestOlderMembersAreReportedImmediatelyButSkippedIfANewerOneExists(t *testing.T) {
	c := commonCluster(t)
	old := []string{cannedServer(t, welcome("\x00", "")), cannedServer(t, welcome("\x00", "\x0a\x00\x00\x00"))}
	err := errorOf(Connect(testContext(t), Config{Endpoints: old, ConnectTimeout: time.Hour}))
	expect(t, err, ErrTooOld,
		old[1]+": the member runs a version older than 0.2.0 (protocol revision 10, but 11 is required); upgrade")
	c.connect(t, Config{Endpoints: append(old, c.endpoints...)})
}

func TestAFailedSearchReportsEachServersResponse(t *testing.T) {
	t.Parallel()
	causes := map[string]string{
		cannedServer(t, strings.Replace(welcome("\x00", "\x0b\x00\x00\x00"), strings.Repeat("\x01", 16), strings.Repeat("\x00", 16), 1)): "the member has not joined a cluster",

		cannedServer(t, "HTTP/1.1 400"):                         "the server does not speak Plumeria's protocol",
		cannedServer(t, ""):                                     "the server did not respond",
		cannedServer(t, welcome("\x01", "no room")):             "the member refused the connection: no room",
		cannedServer(t, "PLUMERIA\x02"+welcome("\x00", "")[9:]): "the member uses protocol version 2",
		"unix:" + filepath.Join(t.TempDir(), "s"):               "connect: ",

		cannedServer(t, welcome("\x00", "\x0b\x00\x00\x00")+"\xff\xff\xff\xff"): "the server sent a malformed message",
	}
	config := Config{Lease: 4 * time.Second, ConnectTimeout: 2 * time.Second}
	for endpoint := range causes {
		config.Endpoints = append(config.Endpoints, endpoint)
	}
	err := errorOf(Connect(testContext(t), config))
	for endpoint, cause := range causes {
		expect(t, err, ErrUnavailable, endpoint+": "+cause)
	}
	expect(t, errorOf(Connect(within(t, 10*time.Millisecond), config)), context.DeadlineExceeded, "")
}

// lateContext is not done even though its deadline has passed, as can happen on a busy machine.
type lateContext struct{ context.Context }

func (lateContext) Deadline() (time.Time, bool) { return time.Unix(1, 0), true }

func TestASearchTimeoutDoesNotHideTheLastResponse(t *testing.T) {
	endpoint := cannedServer(t, "")
	c := &Client{config: Config{Endpoints: []string{endpoint}}}
	check(t, c.config.complete())
	c.route.configured = c.config.Endpoints
	c.route.onFailure(endpoint, fmt.Errorf("the last answer"))
	_, err := startSearch(lateContext{within(t, 200*time.Millisecond)}, newPool(c), accepts).get()
	expect(t, err, ErrUnavailable, "the last answer")
}

func TestTLSAndAccessRules(t *testing.T) {
	own, foreign := t.TempDir(), t.TempDir()
	for _, directory := range []string{own, foreign} {
		check(t, exec.Command(serverBinary(), "certs", directory, "--member=1", "--client=app").Run())
	}
	rules := filepath.Join(own, "rules.toml")
	check(t, os.WriteFile(rules, []byte("[[rule]]\nclient = 'app'\nprefix = 'app/'\nmay = ['acquire']\n"), 0o600))
	c := ownCluster(t, 1, func(int) []string {
		return []string{"--tls-cert", own + "/member-1.crt", "--tls-key", own + "/member-1.key", "--tls-ca", own + "/ca.crt",
			"--access-rules", rules}
	})
	with := func(pair, ca string) Config {
		return Config{Endpoints: c.endpoints, TLSCert: pair + "/app.crt", TLSKey: pair + "/app.key", TLSCA: ca + "/ca.crt"}
	}
	client, ctx := c.connect(t, with(own, own)), testContext(t)
	guard := must(client.Acquire(ctx, "app/a"))(t)
	expect(t, errorOf(client.Acquire(ctx, "other")), ErrDenied, "app")
	expect(t, errorOf(client.AcquireAll(ctx, map[string]Mode{"app/b": Shared, "other": Shared})), ErrDenied, "")
	expect(t, errorOf(client.Semaphore("other", 1).Acquire(ctx)), ErrDenied, "")
	must(client.Semaphore("app/a", 1).Acquire(ctx))(t)
	expect(t, errorOf(client.Semaphore("other", 1).Acquire(ctx)), ErrDenied, "")
	expect(t, errorOf(client.Inspect(ctx, "app/a")), ErrDenied, "")
	expect(t, errorOf(client.Watch("app/").Next(ctx)), ErrDenied, "")

	otherCluster := with(own, own)
	otherCluster.TLSCluster = "west"
	expect(t, errorOf(Connect(ctx, otherCluster)), ErrDenied, "member.west")
	expect(t, errorOf(Connect(ctx, with(own, foreign))), ErrDenied, "unknown authority")
	expect(t, errorOf(Connect(ctx, with(foreign, own))), ErrDenied, "rejected the client's certificate")
	expect(t, errorOf(Connect(ctx, Config{Endpoints: c.endpoints})), ErrDenied, "the member accepts only TLS")

	// A half-written file does not replace a working one.
	check(t, os.WriteFile(own+"/app.crt", nil, 0o600))
	c.kill(0)
	check(t, c.start(0))
	use(t, client, "app/b")
	check(t, guard.Release())
}

func TestALockLostAfterACAChangeReportsTheRejection(t *testing.T) {
	own, foreign := t.TempDir(), t.TempDir()
	for _, directory := range []string{own, foreign} {
		check(t, exec.Command(serverBinary(), "certs", directory, "--member=1", "--client=app").Run())
	}
	c := ownCluster(t, 1, func(int) []string {
		return []string{"--tls-cert", own + "/member-1.crt", "--tls-key", own + "/member-1.key", "--tls-ca", own + "/ca.crt"}
	})
	clientCA := filepath.Join(own, "client-ca.crt")
	check(t, os.WriteFile(clientCA, must(os.ReadFile(own+"/ca.crt"))(t), 0o600))
	client := c.connect(t, Config{Endpoints: c.endpoints, Lease: 8 * time.Second,
		TLSCert: own + "/app.crt", TLSKey: own + "/app.key", TLSCA: clientCA})
	guard := must(client.Acquire(testContext(t), "a"))(t)
	c.kill(0)
	for _, name := range []string{"/member-1.crt", "/member-1.key", "/ca.crt"} {
		check(t, os.Rename(foreign+name, own+name))
	}
	check(t, c.start(0))
	eventually(t, "the lock is lost", func() bool { return guard.Err() != nil })
	expect(t, guard.Err(), ErrLost, "last rejection: "+c.endpoints[0])
	expect(t, guard.Err(), ErrLost, "OutageGrace")
}

func TestATLSClientReportsAServerWithoutTLS(t *testing.T) {
	c, directory := commonCluster(t), t.TempDir()
	c.connect(t, Config{})
	check(t, exec.Command(serverBinary(), "certs", directory, "--client=app").Run())
	config := Config{Endpoints: c.endpoints, TLSCert: directory + "/app.crt", TLSKey: directory + "/app.key",
		TLSCA: directory + "/ca.crt", ConnectTimeout: 2 * time.Second}
	expect(t, errorOf(Connect(testContext(t), config)), ErrUnavailable, "closed during the TLS handshake")
}

// This test is not parallel, so it sees only its own goroutines.
func TestAClosedClientLeavesNoGoroutine(t *testing.T) {
	c := must(newCluster(1, nil))(t)
	defer c.stop()
	before := runtime.NumGoroutine()
	client := c.connect(t, Config{Name: strings.Repeat("é", 127) + "\xff"})
	watch := client.Watch("")
	expectEvents(t, watch, EventState)
	watch.Next(within(t, time.Millisecond))
	must(client.Acquire(testContext(t), "lock"))(t).Context()
	equal(t, waitForLockState(t, client, "lock", 1, 0).Holders[0].Client, strings.Repeat("é", 127))
	check(t, client.Close())
	eventually(t, "the end of the goroutines", func() bool { return runtime.NumGoroutine() <= before })
}

func TestTLSAcceptsAnUnderscoreInTheClusterNameAndReportsAMismatchedKey(t *testing.T) {
	files := t.TempDir()
	check(t, exec.Command(serverBinary(), "certs", files, "--name=my_cluster", "--member=1", "--client=app").Run())
	c := ownCluster(t, 1, func(int) []string {
		return []string{"--name=my_cluster", "--tls-cert", files + "/member-1.crt", "--tls-key", files + "/member-1.key",
			"--tls-ca", files + "/ca.crt"}
	})
	config := Config{Endpoints: c.endpoints, TLSCluster: "my_cluster",
		TLSCert: files + "/app.crt", TLSKey: files + "/app.key", TLSCA: files + "/ca.crt"}
	use(t, c.connect(t, config), "lock")
	config.TLSKey = files + "/member-1.key"
	expect(t, errorOf(Connect(testContext(t), config)), ErrInvalid, `member-1.key" does not match the certificate`)
}

func TestALockSurvivesAMembersNameResolvingToANewAddress(t *testing.T) {
	c := ownCluster(t, 1, nil)
	var address atomic.Value
	address.Store(c.endpoints[0])
	resolve := func(ctx context.Context, kind, name string) (net.Conn, error) {
		if name == "member.test:7101" {
			name = address.Load().(string)
		}
		return new(net.Dialer).DialContext(ctx, kind, name)
	}
	client := c.connect(t, Config{Endpoints: []string{"member.test:7101"}, Lease: time.Hour, Dial: resolve})
	guard := must(client.Acquire(testContext(t), "lock"))(t)
	c.kill(0)
	// Each cluster has a range of ten ports.
	moved := strings.TrimSuffix(c.endpoints[0], "0") + "9"
	c.flags = func(int) []string { return []string{"--listen", moved} }
	check(t, c.start(0))
	address.Store(moved)
	use(t, client, "later")
	check(t, guard.Release())
}
