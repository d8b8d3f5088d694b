// Command porcupine checks fault campaign histories with Porcupine, a third-party linearizability checker. Its models
// follow the documented rules, and share nothing with the checker in tests/src/linearizability, whose
// locks/operation.rs describes the history format.
//
// Usage: porcupine [-timeout DURATION] FILE...
//
// Each file is the history of one round. The exit status is 0 if all are linearizable, and 1 if one has
// a violation. Otherwise it is 2 if a file cannot be read, and 3 if the search gave up.
package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// The exit statuses.
const (
	linearizable = iota
	violation
	unreadable
	undecided
)

func main() { os.Exit(run(os.Args[1:], os.Stdout)) }

func run(arguments []string, output io.Writer) int {
	flags := flag.NewFlagSet("porcupine", flag.ContinueOnError)
	timeout := flags.Duration("timeout", time.Minute, "longest search in one window of a history")
	if err := flags.Parse(arguments); err != nil || flags.NArg() == 0 {
		fmt.Fprintln(output, "usage: porcupine [-timeout DURATION] FILE...")
		return unreadable
	}
	worst := linearizable
	for _, path := range flags.Args() {
		status, report := checkFile(path, *timeout)
		fmt.Fprintf(output, "%s: %s\n", path, report)
		if status != linearizable && (worst == linearizable || status < worst) {
			worst = status
		}
	}
	return worst
}

func checkFile(path string, timeout time.Duration) (status int, report string) {
	file, err := os.Open(path)
	if err != nil {
		return unreadable, err.Error()
	}
	defer file.Close()
	objects, err := readHistory(file)
	if err != nil {
		return unreadable, err.Error()
	}
	operations := 0
	for _, o := range objects {
		switch result, window := o.check(windowOperations, timeout); result {
		case porcupine.Illegal:
			return violation, "not linearizable: " + o.describe(window, timeout)
		case porcupine.Unknown:
			status, report = undecided, fmt.Sprintf("undecided: %s has a window of %d operations", o.name, len(window))
		}
		for _, g := range o.groups {
			operations += len(g.operations)
		}
	}
	if status == linearizable {
		report = fmt.Sprintf("linearizable: %d operations on %d locks, semaphores and jobs", operations, len(objects))
	}
	return status, report
}
