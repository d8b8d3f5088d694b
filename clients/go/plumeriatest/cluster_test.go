package plumeriatest_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/internal/checkout"
	"example.org/plumeria/clients/go/plumeriatest"
)

func TestStopTerminatesTheMembers(t *testing.T) {
	t.Setenv("LOCK_CREDENTIALS", "of another cluster")
	t.Setenv("LOCK_TLS_CA", "missing.pem")
	cluster := plumeriatest.Start(t, 3)
	if _, err := cluster.Connect(t, plumeria.Config{}).TryAcquire(context.Background(), "a"); err != nil {
		t.Fatal(err)
	}
	if len(cluster.Endpoints) != 3 {
		t.Fatal(cluster.Endpoints)
	}
	socket, err := net.Dial("tcp", cluster.Endpoints[0])
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	cluster.Stop()
	if _, err := socket.Read(make([]byte, 1)); err == nil {
		t.Fatal("the member still answers")
	}
}

func TestAClusterThatCannotStartSaysWhy(t *testing.T) {
	if _, err := plumeriatest.New(0); err == nil || !strings.Contains(err.Error(), "replicas") {
		t.Error(err)
	}
	t.Setenv("PLUMERIA_SERVER", filepath.Join(t.TempDir(), "missing"))
	if _, err := plumeriatest.New(1); err == nil || !strings.Contains(err.Error(), "install the Plumeria server") {
		t.Error(err)
	}
}

// goCommand runs the Go tool without any access to the network.
func goCommand(t *testing.T, directory string, cluster *plumeriatest.Cluster, arguments ...string) string {
	t.Helper()
	command := exec.Command("go", arguments...)
	command.Dir = directory
	command.Env = append(os.Environ(), "GOPROXY=off", "GOWORK=off", "LOCK_TLS_CERT=", "LOCK_TLS_KEY=", "LOCK_TLS_CA=",
		"LOCK_CREDENTIALS=", "LOCK_ENDPOINTS="+strings.Join(cluster.Endpoints, ","))
	output, err := command.CombinedOutput()
	if err != nil {
		t.Fatalf("go %v: %v\n%s", arguments, err, output)
	}
	return string(output)
}

func TestAModuleOutsideTheCheckoutRunsTheExamplesOfTheGuide(t *testing.T) {
	const path = "example.org/plumeria/clients/go"
	library, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	module, cluster := t.TempDir(), plumeriatest.Start(t, 1)
	client := cluster.Connect(t, plumeria.Config{})
	goCommand(t, module, cluster, "mod", "init", "example.com/app")
	goCommand(t, module, cluster, "mod", "edit", "-require", path+"@v0.0.0", "-replace", path+"="+library)

	programs := 0
	for _, sample := range checkout.Samples("docs/clients/go.md") {
		if !strings.HasPrefix(sample, "package main\n") {
			continue
		}
		programs++
		if err := os.WriteFile(filepath.Join(module, "main.go"), []byte(sample), 0o600); err != nil {
			t.Fatal(err)
		}
		var token uint64
		output := goCommand(t, module, cluster, "run", ".")
		if _, err := fmt.Sscanf(output, "I hold orders/42 with fencing token %d\n", &token); err != nil {
			t.Errorf("the example printed %q", output)
		}
		if state, err := client.Inspect(context.Background(), "orders/42"); err != nil || len(state.Holders) > 0 {
			t.Errorf("the example has not released its lock: %v, %v", state, err)
		}
	}
	if programs == 0 {
		t.Fatal("the guide has no complete example")
	}
}

func TestAStoppedMemberCausesAnOutageAndReturnsWithItsLocks(t *testing.T) {
	cluster := plumeriatest.Start(t, 1)
	client := cluster.Connect(t, plumeria.Config{Lease: time.Hour, Logf: t.Logf})
	guard, err := client.Acquire(context.Background(), "a")
	if err != nil {
		t.Fatal(err)
	}
	cluster.StopMember(t, 1)
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	if _, err := client.Acquire(ctx, "b"); !errors.Is(err, plumeria.ErrUnavailable) {
		t.Fatal(err)
	}
	cluster.StartMember(t, 1)
	if _, err := client.Acquire(context.Background(), "b"); err != nil {
		t.Fatal(err)
	}
	if state, err := client.Inspect(context.Background(), "a"); err != nil || len(state.Holders) != 1 || guard.Err() != nil {
		t.Fatal(state, err, guard.Err())
	}
	failing := &failures{TB: t}
	if cluster.StopMember(failing, 2); !strings.Contains(failing.text, "cannot stop member 2") {
		t.Fatal(failing.text)
	}
}

// failures records a fatal error instead of ending the test.
type failures struct {
	testing.TB
	text string
}

func (f *failures) Fatalf(format string, arguments ...any) {
	f.text = fmt.Sprintf(format, arguments...)
}

func TestLoseLocksInvalidatesGuardsWithoutAHookAndFreesTheLocks(t *testing.T) {
	cluster, lost := plumeriatest.Start(t, 1), make(chan struct{})
	client := cluster.Connect(t, plumeria.Config{
		Lease: time.Hour, Logf: t.Logf, OnSessionLost: func() { close(lost) },
		OnRevoke: func(context.Context, *plumeria.Revocation) error {
			t.Error("the hook runs")
			return nil
		},
	})
	err := client.Do(context.Background(), "a", func(ctx context.Context, _ *plumeria.Guard) error {
		cluster.LoseLocks(t, client)
		return ctx.Err()
	})
	if !errors.Is(err, plumeria.ErrLost) {
		t.Fatal(err)
	}
	<-lost
	if state, err := client.Inspect(context.Background(), "a"); err != nil || len(state.Holders) > 0 {
		t.Fatal(state, err)
	}
}
