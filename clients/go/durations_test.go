package plumeria

import (
	"math"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestDurationsAreFormattedAsInTheSharedTable(t *testing.T) {
	rows := 0
	for row := range strings.SplitSeq(string(must(os.ReadFile("../../spec/durations.txt"))(t)), "\n") {
		if nanoseconds, text, isRow := strings.Cut(row, " "); isRow && row[0] != '#' {
			rows++
			equal(t, readable(time.Duration(must(strconv.ParseInt(nanoseconds, 10, 64))(t))), text)
		}
	}
	equal(t, rows > 0, true)
	equal(t, readable(math.MinInt64), "-106751 days 23 h")
}

func TestAnInvalidSettingIsReportedWithItsValue(t *testing.T) {
	for cause, config := range map[string]Config{
		"Lease must be between 500 ms and 1 h, not 30 ms":            {Lease: 30 * time.Millisecond},
		"FlushTimeout must not be negative, but it is -1 s":          {FlushTimeout: -time.Second},
		"the client name must be at most 255 bytes long, not 100000": {Name: strings.Repeat("x", 100_000)},
	} {
		expect(t, config.complete(), ErrInvalid, cause)
	}
	check(t, (&Config{Name: strings.Repeat("x", 255)}).complete())
}

func TestAMaximumHoldWithoutAUnitShowsItsValue(t *testing.T) {
	guard := must(commonCluster(t).connect(t, Config{}).Acquire(testContext(t), t.Name(), MaxHold(60)))(t)
	waitUntilDone(t, guard.Context())
	expect(t, guard.Err(), ErrLost, "its maximum hold time of 60 ns has expired; increase MaxHold")
}
