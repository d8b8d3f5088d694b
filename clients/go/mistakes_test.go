package plumeria

import (
	"fmt"
	"testing"
)

func TestAWarningAboutOneLockNeverHidesAnother(t *testing.T) {
	var w warningTimes
	for i := range 3 * warnedNamesMax {
		equal(t, w.mayWarn(fmt.Sprint(i)), true)
		equal(t, w.mayWarn(fmt.Sprint(i)), false)
	}
	equal(t, len(w.times), warnedNamesMax)
}

func TestAnUnknownWarningIsInvalid(t *testing.T) {
	client := commonCluster(t).connect(t, Config{})
	expect(t, errorOf(client.Acquire(testContext(t), t.Name(), Allow("no_table"))), ErrInvalid, "no-table")
	expect(t, errorOf(client.Semaphore(t.Name(), 1).WithAllow("").Acquire(testContext(t))), ErrInvalid, "no-table")
}
