package plumeria

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

func TestC1HotLockDetectionMatchesTheSharedTraces(t *testing.T) {
	traces := strings.Split(string(must(os.ReadFile("../../spec/hot-locks.txt"))(t)), "\ntrace ")[1:]
	equal(t, len(traces) > 0, true)
	for _, trace := range traces {
		var h heat
		rows := strings.Split(trace, "\n")
		for _, row := range rows[1:] {
			if row == "" || row[0] == '#' {
				continue
			}
			var count, atMs, everyMs, waitedMs, firstName, names int
			var decision string
			must(fmt.Sscan(row, &count, &atMs, &everyMs, &waitedMs, &firstName, &names, &decision))(t)
			for i := 0; i < count; i++ {
				now, waited := time.Duration(atMs+i*everyMs)*time.Millisecond, time.Duration(waitedMs)*time.Millisecond
				if h.onAcquisition(fmt.Sprint(firstName+i%names), now, waited) != (decision == "keep") {
					t.Fatalf("%s: use %d of %q has another decision", rows[0], i, row)
				}
			}
		}
	}
}
