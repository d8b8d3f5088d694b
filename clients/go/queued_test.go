package plumeria

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// countResponses counts the responses to each method.
func countResponses(n *network) *[256]atomic.Int64 {
	var counts [256]atomic.Int64
	n.setFilter(func(method byte, answer []byte) []byte {
		counts[method].Add(1)
		return answer
	})
	return &counts
}

func waitForPermits(t *testing.T, client *Client, name string, count int) (last *future[*Permit]) {
	ctx := testContext(t)
	for range count {
		last = start(func() (*Permit, error) { return client.Semaphore(name, 1).Acquire(ctx) })
	}
	return last
}

func TestL11IdleWaitersCauseNoRequestAndANewConnectionRepeatsNoAcquire(t *testing.T) {
	c, name, n := ownCluster(t, 1, nil), t.Name(), new(network)
	client := c.connect(t, Config{Dial: n.dial})
	must(c.connect(t, Config{}).Semaphore(name, 1).Acquire(testContext(t)))(t)
	waitForPermits(t, client, name, 10)
	waitForQueuedPermits(t, client, 10)
	counts := countResponses(n)
	n.reset(false)
	eventually(t, "two renewals without a list", func() bool {
		lists, renewals := counts[waitsCall].Load(), counts[renewCall].Load()
		eventually(t, "two renewals", func() bool { return counts[renewCall].Load() >= renewals+2 })
		return lists > 0 && counts[waitsCall].Load() == lists
	})
	equal(t, counts[submitCall].Load(), 0)
}

func TestAReleaseOvertakesTheAcquiresOfItsClient(t *testing.T) {
	c, name, n := ownCluster(t, 1, nil), t.Name(), new(network)
	client, count := c.connect(t, Config{Dial: n.dial, Lease: time.Hour}), 5000
	permit := must(client.Semaphore(name, 1).Acquire(testContext(t)))(t)
	guard := must(client.Acquire(testContext(t), name))(t)
	// No acquire gets a response, so the floor does not advance.
	var answers sync.WaitGroup
	answers.Add(1)
	defer answers.Done()
	n.setFilter(func(method byte, answer []byte) []byte {
		if method == submitCall {
			answers.Wait()
		}
		return answer
	})
	waitForPermits(t, client, name, count)
	until(t, "all waiters", client, func(s *session) bool { return len(s.permits.all) > count })
	check(t, permit.Release())
	check(t, guard.Release())
	use(t, c.connect(t, Config{}), name)
}

func TestARunRecordsItsOutcome(t *testing.T) {
	c := commonCluster(t)
	client := c.connect(t, Config{})
	for i, test := range []struct {
		work    func() error
		outcome byte
	}{{func() error { return nil }, succeeded}, {func() error { return errors.New("no") }, failed}, {nil, failed}} {
		name, token := fmt.Sprint(t.Name(), i), uint64(0)
		func() {
			defer func() { equal(t, recover() != nil, test.work == nil) }()
			client.RunOnce(testContext(t), name, Schedule{Period: periodMax}, func(_ context.Context, run Run) error {
				token = run.Guard.Token()
				return test.work()
			})
		}()
		c.expectOutcome(t, name, token, test.outcome)
	}
}

const jobsCall, succeeded, failed = 30, 1, 2

func (c *cluster) expectOutcome(t *testing.T, job string, token uint64, outcome byte) {
	t.Helper()
	jobs := rawCall(t, c.endpoints[0], append(append([]byte{jobsCall, byte(len(job))}, job...), 0))
	equal(t, bytes.Contains(jobs, append(appendVarints(nil, uint64(os.Getpid()), token), 1, outcome)), true)
}

func TestAQuotaIsReportedImmediatelyAndRemovingARuleFailsItsWaits(t *testing.T) {
	files := t.TempDir()
	check(t, exec.Command(serverBinary(), "certs", files, "--member=1", "--client=app").Run())
	allow := func(prefix string) {
		rule := "[[rule]]\nclient = 'app'\nprefix = '" + prefix + "'\nmay = ['acquire', 'list']\n" +
			"quota = { sessions = 2, lock-entries = 16, watches = 0, marks = 0 }\n"
		check(t, os.WriteFile(files+"/rules", []byte(rule), 0o600))
	}
	allow("a")
	c := ownCluster(t, 1, func(int) []string {
		return []string{"--tls-cert", files + "/member-1.crt", "--tls-key", files + "/member-1.key",
			"--tls-ca", files + "/ca.crt", "--access-rules", files + "/rules"}
	})
	config := Config{Endpoints: c.endpoints, TLSCert: files + "/app.crt", TLSKey: files + "/app.key", TLSCA: files + "/ca.crt"}
	config.ConnectTimeout = deadline
	holder, client, ctx := c.connect(t, config), c.connect(t, config), testContext(t)
	for kind, err := range map[error]error{ErrDenied: errorOf(Connect(ctx, config)), ErrInvalid: errorOf(client.Watch("a").Next(ctx))} {
		expect(t, err, ErrLimit, "quota")
		expect(t, err, kind, "")
	}
	expect(t, errorOf(client.RunOnce(ctx, "a", Schedule{Period: time.Hour}, nil)), ErrLimit, "quota")

	must(holder.Acquire(ctx, "a"))(t)
	must(holder.Semaphore("a", 1).Acquire(ctx))(t)
	lock, permit := acquiring(t, client, "a"), waitForPermits(t, client, "a", 1)
	until(t, "checked waits", client, func(s *session) bool {
		return len(s.queued()) == 2 && s.link != nil && s.link.waits.checkedVersion != nil
	})
	expect(t, errorOf(holder.Semaphore("a", 1).Acquire(ctx)), ErrLimit, "quota")
	expect(t, errorOf(holder.Semaphore("another", 1).TryAcquire(ctx)), ErrLimit, "quota")
	allow("b")
	c.signal(0, syscall.SIGHUP)
	expect(t, errorOf(lock.get()), ErrDenied, "no access rule")
	expect(t, errorOf(permit.get()), ErrDenied, "no access rule")
}
