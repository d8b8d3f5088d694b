package plumeria

import (
	"testing"
	"time"
)

func TestC15ALongWaitForAPermitIsLoggedWithoutAListener(t *testing.T) {
	var log lines
	c := commonCluster(t)
	held := must(c.connect(t, Config{}).Semaphore(t.Name(), 1).Acquire(testContext(t)))(t)
	client, ctx := c.connect(t, Config{Logf: log.logf}), testContext(t)
	waiting := start(func() (*Permit, error) { return client.Semaphore(t.Name(), 1).Acquire(ctx) })
	log.await(t, "still waiting after 5 s; another client holds it")
	check(t, held.Release())
	check(t, must(waiting.get())(t).Release())
}

func TestC15ANameIsLoggedAgainOnlyAfterTheClientHasObtainedIt(t *testing.T) {
	client, name := commonCluster(t).connectPartitionable(t, Config{}), t.Name()
	log := &client.lines
	linesAfter := func(pause time.Duration, name string) int {
		client.clock.mono.Add(int64(pause))
		client.warnOfLongWait(KindLock, []string{name})
		client.log.drain()
		return log.count("still waiting")
	}
	equal(t, linesAfter(0, name), 1)
	equal(t, linesAfter(0, "other"), 1)
	equal(t, linesAfter(longWaitInterval, name), 1)
	use(t, client.Client, name)
	client.cut(t)
	equal(t, linesAfter(0, name), 2)
	equal(t, log.count("5 s; no primary is available"), 1)
}
