package plumeria

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestAnErrorRepeatsAMistypedPathButNoSecret(t *testing.T) {
	for line := range strings.SplitSeq(string(must(os.ReadFile("../../spec/secrets.txt"))(t)), "\n") {
		kind, text, _ := strings.Cut(strings.ReplaceAll(line, "<LF>", "\n"), " ")
		if kind != "secret" && kind != "plain" {
			continue
		}
		equal(t, looksLikeSecret(text), kind == "secret")
		for _, name := range []string{"LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA", "LOCK_TLS_CLUSTER", "LOCK_ENDPOINTS"} {
			for _, file := range []string{"LOCK_TLS_CERT", "LOCK_TLS_KEY", "LOCK_TLS_CA"} {
				t.Setenv(file, os.DevNull)
			}
			t.Setenv("LOCK_TLS_CLUSTER", "")
			t.Setenv("LOCK_ENDPOINTS", "")
			t.Setenv(name, text)
			var config Config
			err := config.complete()
			if err == nil {
				_, err = config.readCertificates()
			}
			if kind == "plain" {
				if name == "LOCK_TLS_KEY" || name == "LOCK_ENDPOINTS" {
					expect(t, err, ErrInvalid, text)
				}
				continue
			}
			// A secret is accepted as a cluster name only if it is also a valid DNS name.
			if name != "LOCK_TLS_CLUSTER" || len(text) > 63 {
				expect(t, err, ErrInvalid, name)
			}
			for printed, at := fmt.Sprintf("%v %#v", err, err), 0; at+10 <= len(text); at++ {
				if strings.Contains(printed, text[at:at+10]) {
					t.Fatalf("%s: %s", name, printed)
				}
			}
		}
	}
}

func TestAPrintedHandleShowsOnlyItsName(t *testing.T) {
	guard, permit := &Guard{hold: &hold{name: "a"}}, &Permit{hold: &hold{name: "b"}}
	text := fmt.Sprintf("%v %#v %+v %#v", guard, guard, permit, permit)
	if text != `plumeria.Guard("a") plumeria.Guard("a") plumeria.Permit("b") plumeria.Permit("b")` {
		t.Error(text)
	}
}

func TestNoPrintedValueShowsASecret(t *testing.T) {
	dir := t.TempDir() + "/locks"
	check(t, exec.Command(serverBinary(), "setup", dir, "--cluster=1=127.0.0.1:7101", "--client=me").Run())
	files := dir + "/member-1/tls/"
	c := must(newCluster(1, func(int) []string {
		return []string{"--tls-cert=" + files + "member-1.crt", "--tls-key=" + files + "member-1.key",
			"--tls-ca=" + files + "ca.crt"}
	}))(t)
	defer c.stop()
	line := string(must(os.ReadFile(dir + "/me/credentials"))(t))
	client := c.connect(t, Config{Credentials: line})
	defer client.Close()
	guard := must(client.Acquire(testContext(t), "a"))(t)
	defer guard.Release()
	config := Config{Credentials: line, TLSKey: must(parseCredentials(line))(t).key}

	var printed strings.Builder
	log := func(value any) {
		slog.New(slog.NewTextHandler(&printed, nil)).Info("", "value", value)
		slog.New(slog.NewJSONHandler(&printed, nil)).Info("", "value", value)
	}
	log(Ticket(line))
	// The last value is what a reflection-based printer would find inside the client.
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
