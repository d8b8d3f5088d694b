// Package plumeriatest provides temporary Plumeria clusters, fake guards and rolled-back transactions for tests.
//
//	func TestReport(t *testing.T) {
//		client := plumeriatest.Start(t, 1).Connect(t, plumeria.Config{})
//		...
//	}
//
// To start a cluster, put the lock-server binary in PATH, or set PLUMERIA_SERVER to its path.
package plumeriatest

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/internal/testhook"
)

// Maximum time that LoseLocks waits for a primary.
const loseTimeout = 30 * time.Second

// Cluster is a test cluster of real members that listen on free local ports.
type Cluster struct {
	// Endpoints lists the members' addresses.
	Endpoints []string

	process  *exec.Cmd
	stopOnce sync.Once

	// Guards the pipes.
	mu    sync.Mutex
	input io.WriteCloser
	// The server's replies to the commands in input.
	answers *bufio.Reader
}

// Start starts a cluster of 1 to 9 members, and stops it when the test finishes. It fails the test on error.
func Start(t testing.TB, members int) *Cluster {
	t.Helper()
	cluster, err := New(members)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Stop)
	return cluster
}

// New starts a cluster and waits until it is available. Use it in TestMain, and call [Cluster.Stop] afterwards.
func New(members int) (*Cluster, error) {
	program := os.Getenv("PLUMERIA_SERVER")
	if program == "" {
		program = "lock-server"
	}
	process := exec.Command(program, "dev", "--base-port=0", fmt.Sprint("--replicas=", members), "--restart", "--control")
	var messages bytes.Buffer
	process.Stderr = &messages
	input, err := process.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := process.Start(); err != nil {
		return nil, fmt.Errorf("plumeriatest: %w; install the Plumeria server, or set PLUMERIA_SERVER to its path", err)
	}
	cluster := &Cluster{process: process, input: input, answers: bufio.NewReader(output)}
	line, err := cluster.answers.ReadString('\n')
	if err != nil {
		cluster.Stop()
		return nil, fmt.Errorf("plumeriatest: the cluster did not start: %s", strings.TrimSpace(messages.String()))
	}
	cluster.Endpoints = strings.Split(strings.TrimSpace(line), ",")
	return cluster, nil
}

// Connect returns a client for this cluster, and closes it when the test finishes. It ignores LOCK_CREDENTIALS and the
// TLS environment variables, and fails the test on error.
func (c *Cluster) Connect(t testing.TB, config plumeria.Config) *plumeria.Client {
	t.Helper()
	config.Endpoints = c.Endpoints
	config.Credentials = testhook.Credentials
	client, err := plumeria.Connect(context.Background(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// StopMember kills a member. Members are numbered from 1. It fails the test on error.
func (c *Cluster) StopMember(t testing.TB, member int) {
	t.Helper()
	if err := c.control("stop", member); err != nil {
		t.Fatalf("plumeriatest: cannot stop member %d: %v", member, err)
	}
}

// StartMember restarts a stopped member with the same data and address, and waits until it responds. It fails the test
// on error.
func (c *Cluster) StartMember(t testing.TB, member int) {
	t.Helper()
	if err := c.control("start", member); err != nil {
		t.Fatalf("plumeriatest: cannot start member %d: %v", member, err)
	}
}

func (c *Cluster) control(command string, member int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := fmt.Fprintln(c.input, command, member); err != nil {
		return fmt.Errorf("the test cluster has exited: %w", err)
	}
	answer, err := c.answers.ReadString('\n')
	if err != nil {
		return fmt.Errorf("the test cluster has exited: %w", err)
	}
	if answer = strings.TrimSpace(answer); answer != "ok" {
		return errors.New(strings.TrimPrefix(answer, "error "))
	}
	return nil
}

// LoseLocks makes a client lose its session, as it would after a long pause. Its guards become invalid, no revoke hook
// runs, and other clients can acquire the locks immediately. The client's next call opens a new session. LoseLocks
// fails the test if no primary responds within 30 s.
func (c *Cluster) LoseLocks(t testing.TB, client *plumeria.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), loseTimeout)
	defer cancel()
	if err := testhook.LoseSession(ctx, client); err != nil {
		t.Fatal("plumeriatest: the cluster did not terminate the session: ", err)
	}
}

// Stop stops the members and removes their data.
func (c *Cluster) Stop() {
	c.stopOnce.Do(func() {
		c.input.Close()
		c.process.Wait()
	})
}
