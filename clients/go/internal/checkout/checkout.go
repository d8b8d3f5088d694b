// Package checkout gives the library's tests the server and the manual of the checkout that they run in.
package checkout

import (
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

// BuildServer builds lock-server and points PLUMERIA_SERVER to it, unless that is already set. Call it in TestMain.
func BuildServer() {
	if os.Getenv("PLUMERIA_SERVER") == "" {
		directory := strings.TrimSuffix(runScript("programs"), "\n")
		os.Setenv("PLUMERIA_SERVER", filepath.Join(directory, "lock-server"))
	}
}

// Samples returns the Go samples of a page, given by its path in the checkout. There is at least one.
func Samples(page string) []string {
	return strings.Split(strings.TrimSuffix(runScript("samples", page, "go"), "\f"), "\f")
}

func runScript(name string, arguments ...string) string {
	_, file, _, _ := runtime.Caller(0)
	script := exec.Command(filepath.Join(filepath.Dir(file), "../../../../tests/scripts", name), arguments...)
	script.Stderr = os.Stderr
	output, err := script.Output()
	if err != nil {
		log.Fatalf("tests/scripts/%s: %v", name, err)
	}
	return string(output)
}
