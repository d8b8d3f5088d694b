// Package plumeriatest starts throw-away Plumeria clusters for tests.
//
//	func TestReport(t *testing.T) {
//		client := plumeriatest.Start(t, 1).Connect(t, plumeria.Config{})
//		...
//	}
//
// It needs the program lock-server in PATH, or its path in the variable PLUMERIA_SERVER.
package plumeriatest

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	plumeria "example.org/plumeria/clients/go"
)

// Cluster consists of real members on free ports of this host.
type Cluster struct {
	// Endpoints are the addresses of the members.
	Endpoints []string

	process  *exec.Cmd
	input    io.Closer
	stopOnce sync.Once
}

// Start starts a cluster of 1 to 9 members that ends with the test. It fails the test after an error.
func Start(t testing.TB, members int) *Cluster {
	t.Helper()
	cluster, err := New(members)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Stop)
	return cluster
}

// New starts a cluster and waits until it serves. Use it in TestMain, and call [Cluster.Stop] there.
func New(members int) (*Cluster, error) {
	program := os.Getenv("PLUMERIA_SERVER")
	if program == "" {
		program = "lock-server"
	}
	// cat ends when this process closes its pipe or dies, and the cluster ends with cat.
	process := exec.Command(program, "dev", "--base-port=0", fmt.Sprint("--replicas=", members), "--restart",
		"--exec", `echo "$LOCK_ENDPOINTS"; exec cat`)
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
	cluster := &Cluster{process: process, input: input}
	line, err := bufio.NewReader(output).ReadString('\n')
	if err != nil {
		cluster.Stop()
		return nil, fmt.Errorf("plumeriatest: the cluster did not start: %s", strings.TrimSpace(messages.String()))
	}
	cluster.Endpoints = strings.Split(strings.TrimSpace(line), ",")
	return cluster, nil
}

// Connect returns a client of this cluster that is closed at the end of the test. It fails the test
// after an error.
func (c *Cluster) Connect(t testing.TB, config plumeria.Config) *plumeria.Client {
	t.Helper()
	config.Endpoints = c.Endpoints
	client, err := plumeria.Connect(context.Background(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// Stop stops the members and removes their data.
func (c *Cluster) Stop() {
	c.stopOnce.Do(func() {
		c.input.Close()
		c.process.Wait()
	})
}
