//go:build go1.21

package plumeria

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestAPrintedHandleShowsOnlyItsName(t *testing.T) {
	guard, permit := &Guard{hold: &hold{name: "a"}}, &Permit{hold: &hold{name: "b"}}
	text := fmt.Sprintf("%v %#v %+v %#v", guard, guard, permit, permit)
	if text != `plumeria.Guard("a") plumeria.Guard("a") plumeria.Permit("b") plumeria.Permit("b")` {
		t.Error(text)
	}
}

func TestNoPrintedValueShowsASecret(t *testing.T) {
	dir := t.TempDir() + "/locks"
	check(t, exec.Command(serverProgram(), "setup", dir, "--cluster=1=127.0.0.1:7101", "--client=me").Run())
	files := dir + "/member-1/tls/"
	c := must(newCluster(1, func(int) []string {
		return []string{"--tls-cert=" + files + "member-1.crt", "--tls-key=" + files + "member-1.key",
			"--tls-ca=" + files + "ca.crt"}
	}))(t)
	defer c.stop()
	line := string(must(os.ReadFile(dir + "/me/credentials"))(t))
	client := c.connect(t, Config{Credentials: line})
	defer client.Close()
	guard := must(client.Acquire(limited(t), "a"))(t)
	defer guard.Release()
	config := Config{Credentials: line, TLSKey: must(parseCredentials(line))(t).key}

	var printed strings.Builder
	log := func(value any) {
		slog.New(slog.NewTextHandler(&printed, nil)).Info("", "value", value)
		slog.New(slog.NewJSONHandler(&printed, nil)).Info("", "value", value)
	}
	log(Ticket(line))
	// The last value is what a printer finds in the client by reflection.
	inside := struct {
		config Config
		texts  any
	}{client.config, client.certificates.texts}
	for _, value := range []any{client, config, &config, guard, client.Semaphore("a", 1), inside} {
		log(value)
		for _, verb := range []string{"%v", "%+v", "%#v"} {
			fmt.Fprintf(&printed, verb, value)
		}
	}
	if text := printed.String(); strings.Contains(text, "plc1_") || strings.Contains(text, "PRIVATE KEY") {
		t.Error(text)
	}
}
