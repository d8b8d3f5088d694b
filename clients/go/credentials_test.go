package plumeria

import (
	"os"
	"strings"
	"testing"
)

func TestEachCredentialsExampleGivesItsExpectedResult(t *testing.T) {
	spec, err := os.ReadFile("../../spec/credentials.txt")
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("LOCK_ENDPOINTS", "other:1")
	for row := range strings.SplitSeq(string(spec), "\n") {
		result, text, isRow := strings.Cut(row, ": ")
		if !isRow || row[0] == '#' {
			continue
		}
		config := Config{Credentials: strings.NewReplacer("<CR>", "\r", "<LF>", "\n").Replace(text)}
		err := config.complete()
		want := credentials{"locks.example.org:7121", "shop", "CA\n", "CERT\n", "KEY\n"}
		if result == "valid" && (err != nil || config.parsedCredentials != want ||
			config.Endpoints[0] != want.endpoints) ||
			result != "valid" && (err == nil || !strings.Contains(err.Error(), result)) {
			t.Errorf("%s: %v", row, err)
		}
	}
}

func FuzzCredentials(f *testing.F) {
	f.Add("plc1_AAAPAAAAAA")
	f.Add("'plc1_AAAJ'")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := parseCredentials(text); err == nil {
			t.Errorf("%q has no checksum, but was accepted", text)
		}
	})
}
