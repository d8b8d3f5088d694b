package plumeria

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/checkout"
)

// Tests wait this long for a condition. It is generous, because the machine may be busy.
const deadline = 60 * time.Second

// common is the cluster of all tests that do not disturb their members. They use different names.
var common struct {
	once sync.Once
	*cluster
	err error
}

func TestMain(m *testing.M) {
	checkout.BuildServer()
	// The tests wait most of the time.
	flag.Set("test.parallel", "12")
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "LOCK_") && name != "LOCK_SERVER_NETWORK_THREADS" {
			os.Unsetenv(name)
		}
	}
	status := m.Run()
	if common.cluster != nil {
		common.stop()
	}
	os.Exit(status)
}

func shortOrLong[T any](short, long T) T {
	if value := os.Getenv("PLUMERIA_LONG_TESTS"); value != "" && value != "0" {
		return long
	}
	return short
}

func serverBinary() string {
	return os.Getenv("PLUMERIA_SERVER")
}

// cluster has members that a test can kill and pause. They are numbered from 0.
type cluster struct {
	directory string
	endpoints []string
	members   []*exec.Cmd
	// Further flags of each member.
	flags func(member int) []string
}

var clusters atomic.Uint32

// newEndpoints returns up to ten unused addresses.
func newEndpoints(count int) (endpoints []string) {
	// With a loopback address of its own, no other process takes the port of a killed member.
	pid, port := os.Getpid(), 20000+10*int(clusters.Add(1)%1000)
	for i := range count {
		endpoints = append(endpoints, fmt.Sprintf("127.%d.%d.%d:%d", 128+pid>>16, pid>>8&255, pid&255, port+i))
	}
	return endpoints
}

func newCluster(size int, flags func(int) []string) (*cluster, error) {
	directory, err := os.MkdirTemp("", "plumeria-go")
	if err != nil {
		return nil, err
	}
	c := &cluster{directory: directory, endpoints: newEndpoints(size), members: make([]*exec.Cmd, size), flags: flags}
	for i := range c.members {
		if err := c.start(i); err != nil {
			c.stop()
			return nil, err
		}
	}
	return c, nil
}

// ownCluster makes the test parallel, and starts members for it alone.
func ownCluster(t *testing.T, size int, flags func(int) []string) *cluster {
	t.Parallel()
	c := must(newCluster(size, flags))(t)
	t.Cleanup(func() {
		for i := range c.members {
			if log, _ := os.ReadFile(c.log(i)); t.Failed() {
				t.Logf("member %d:\n%s", i+1, log)
			}
		}
		c.stop()
	})
	return c
}

// commonCluster makes the test parallel.
func commonCluster(t *testing.T) *cluster {
	t.Parallel()
	common.once.Do(func() { common.cluster, common.err = newCluster(1, nil) })
	return must(common.cluster, common.err)(t)
}

func (c *cluster) log(member int) string {
	return filepath.Join(c.directory, fmt.Sprint(member, ".log"))
}

func (c *cluster) start(member int) error {
	var list []string
	for i, endpoint := range c.endpoints {
		list = append(list, fmt.Sprint(i+1, "=", endpoint))
	}
	process := exec.Command(serverBinary(), "--id", fmt.Sprint(member+1), "--cluster", strings.Join(list, ","),
		"--data-dir", filepath.Join(c.directory, fmt.Sprint(member)), "--log-mib=4", "--allow-volatile", "--auto-init")
	if c.flags != nil {
		process.Args = append(process.Args, c.flags(member)...)
	}
	log, err := os.OpenFile(c.log(member), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	process.Stderr, process.SysProcAttr = log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := process.Start(); err != nil {
		return fmt.Errorf("%w; set PLUMERIA_SERVER to the path of lock-server", err)
	}
	c.members[member] = process
	return nil
}

func (c *cluster) signal(member int, signal syscall.Signal) { c.members[member].Process.Signal(signal) }

func (c *cluster) kill(member int) {
	if process := c.members[member]; process != nil {
		process.Process.Kill()
		process.Wait()
		c.members[member] = nil
	}
}

func (c *cluster) stop() {
	for i := range c.members {
		c.kill(i)
	}
	os.RemoveAll(c.directory)
}

// connect returns a client that is closed at the end of the test. By default, a slow member costs it no lease.
// Without another member to move to, it does not count a late answer as an outage either.
func (c *cluster) connect(t testing.TB, config Config) *Client {
	t.Helper()
	if config.Endpoints == nil {
		config.Endpoints = c.endpoints
	}
	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, deadline)
	config.Lease = cmp.Or(config.Lease, 2*deadline)
	if len(c.members) == 1 {
		config.extraTimeout = cmp.Or(config.extraTimeout, deadline)
	}
	if config.Logf == nil {
		config.Logf = func(string, ...any) {}
	}
	client := must(Connect(testContext(t), config))(t)
	t.Cleanup(func() {
		if c != common.cluster {
			// The members may have stopped, and their locks end with the test.
			if s := client.current.Load(); s != nil {
				s.enter()
				s.end(errClosed)
				s.mu.Unlock()
			}
		}
		client.Close()
	})
	return client
}

// primary returns the member to which the client is connected.
func (c *cluster) primary(t *testing.T, client *Client) (member int) {
	t.Helper()
	until(t, "a primary", client, func(s *session) bool {
		if s.link != nil {
			member = int(s.link.conn.Member) - 1
		}
		return s.link != nil
	})
	return member
}

// force takes a lock or permit like an operator. The bytes follow docs/internals/client-protocol.md.
func (c *cluster) force(t *testing.T, method byte, name string, token uint64, now byte) {
	t.Helper()
	arguments := append(appendVarints(nil, uint64(len(name))), name...)
	answer := rawCall(t, c.endpoints[0], append(appendVarints(append([]byte{method}, arguments...), token), now))
	if !bytes.HasPrefix(answer, []byte{method, 0, 1}) {
		t.Fatalf("the answer to the forced release is %q", answer)
	}
}

const forceRelease, forcePermit = 6, 18

// must(f())(t) returns the result of f, and fails the test after an error.
func must[T any](result T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		check(t, err)
		return result
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// expect fails the test unless err has the package's type, matches kind and contains text.
func expect(t *testing.T, err, kind error, text string) {
	t.Helper()
	if typed := new(Error); !errors.As(err, &typed) || !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("expected %q with %q, got: %v", kind, text, err)
	}
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if any(got) != any(want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func expectIncrease(t *testing.T, earlier, later uint64) {
	t.Helper()
	if later <= earlier {
		t.Fatalf("token %d follows %d", later, earlier)
	}
}

func testContext(t testing.TB) context.Context { return within(t, deadline) }

func within(t testing.TB, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	t.Cleanup(cancel)
	return ctx
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for began := time.Now(); !holds(); time.Sleep(min(2*time.Millisecond+time.Since(began)/4, 50*time.Millisecond)) {
		if time.Since(began) > deadline {
			t.Fatal("timeout while waiting for ", what)
		}
	}
}

// until waits for a state of the client's session.
func until(t *testing.T, what string, client *Client, holds func(*session) bool) {
	t.Helper()
	eventually(t, what, func() bool {
		s := client.current.Load()
		if s == nil {
			return false
		}
		s.enter()
		defer s.mu.Unlock()
		return holds(s)
	})
}

// waitForLockState waits until the cluster shows this many holders and waiters.
func waitForLockState(t *testing.T, client *Client, name string, holders, waiters int) (state LockState) {
	t.Helper()
	eventually(t, fmt.Sprintf("%d holders and %d waiters of %s", holders, waiters, name), func() bool {
		var err error
		state, err = client.Inspect(testContext(t), name)
		return err == nil && len(state.Holders) == holders && len(state.Waiters) == waiters
	})
	return state
}

func waitForLocalWaiters(t *testing.T, client *Client, name string, count int) {
	t.Helper()
	until(t, "local waiters", client, func(s *session) bool {
		return s.locks[name] != nil && s.locks[name].waiters.Len() == count
	})
}

// use acquires and releases a lock, and returns the token, which the client does not count as read.
func use(t *testing.T, client *Client, name string, options ...Option) uint64 {
	t.Helper()
	guard := must(client.Acquire(testContext(t), name, options...))(t)
	check(t, guard.Release())
	return guard.token
}

// future is the result of a call in another goroutine.
type future[T any] struct {
	done  chan struct{}
	value T
	err   error
}

func start[T any](call func() (T, error)) *future[T] {
	f := &future[T]{done: make(chan struct{})}
	go func() {
		defer close(f.done)
		f.value, f.err = call()
	}()
	return f
}

func acquiring(t *testing.T, client *Client, name string, options ...Option) *future[*Guard] {
	ctx := testContext(t)
	return start(func() (*Guard, error) { return client.Acquire(ctx, name, options...) })
}

func (f *future[T]) get() (T, error) {
	<-f.done
	return f.value, f.err
}

// isPendingFor fails the test if the call returns within this time.
func (f *future[T]) isPendingFor(t *testing.T, duration time.Duration) {
	t.Helper()
	select {
	case <-f.done:
		t.Fatalf("the call has returned too early, with the error %v", f.err)
	case <-time.After(duration):
	}
}

func waitUntilDone(t *testing.T, ctx context.Context) {
	t.Helper()
	select {
	case <-ctx.Done():
	case <-time.After(deadline):
		t.Fatal("the context does not end")
	}
}
