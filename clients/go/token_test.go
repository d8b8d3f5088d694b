package plumeria

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func TestC3ATokenFirstReadAfterReleaseIsNeverSharedWithALaterAcquisition(t *testing.T) {
	var log lines
	client, name := commonCluster(t).connect(t, Config{Logf: log.logf}), t.Name()
	twoAcquisitions := func(options ...Option) (older, newer *Guard) {
		older = must(client.Acquire(testContext(t), name, options...))(t)
		next := acquiring(t, client, name)
		waitForLocalWaiters(t, client, name, 1)
		check(t, older.Release())
		newer = must(next.get())(t)
		equal(t, newer.token, older.token)
		return older, newer
	}
	older, newer := twoAcquisitions()
	check(t, newer.Release())
	equal(t, older.Token(), 0)
	log.await(t, "token 0")
	use(t, client, name)
	equal(t, newer.Token(), newer.token)

	// This grant stays cached until the late read.
	older, newer = twoAcquisitions(AlwaysCache)
	check(t, newer.Release())
	equal(t, older.Token(), older.token)
	equal(t, newer.Token(), newer.token)
	expectIncrease(t, newer.token, use(t, client, name))
}

func TestTheZeroValueOfAGuardHasNoNameAndNoToken(t *testing.T) {
	equal(t, new(Guard).Name(), "")
	equal(t, new(Guard).Token(), 0)
}

// restore replaces a single-member cluster with an empty one.
func (c *cluster) restore(t *testing.T, tokenFloor uint64) {
	t.Helper()
	c.kill(0)
	data := filepath.Join(c.directory, "0")
	check(t, os.RemoveAll(data))
	if output, err := exec.Command(serverBinary(), "restore", "--id=1", "--cluster=1="+c.endpoints[0],
		"--data-dir", data,
		"--log-mib=4", "--allow-volatile", "--max-lease=500ms", "--token-floor", fmt.Sprint(tokenFloor)).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	check(t, c.start(0))
}

func TestC4AClientRefusesSmallerTokensUntilTheClusterIsRestoredAboveThem(t *testing.T) {
	c := ownCluster(t, 1, nil)
	c.restore(t, uint64(time.Now().AddDate(1, 0, 0).UnixMicro()))
	client := c.connectForOutage(t, Config{})
	seen := use(t, client.Client, "lock")
	c.restore(t, 0)
	client.clock.mono.Add(int64(time.Hour))
	expect(t, errorOf(client.Acquire(testContext(t), "lock")), ErrUnavailable, fmt.Sprint("has seen ", seen))
	for watch := client.WatchLock("lock"); ; {
		event, err := watch.Next(testContext(t))
		if err != nil || event.Kind != EventSilent {
			expect(t, err, ErrUnavailable, "lock-server restore")
			break
		}
	}
	c.restore(t, seen)
	expectIncrease(t, seen, use(t, client.Client, "lock"))
}
