// Command crowd runs many clients with one lock each, for bench/run scale and failover.
// bench/src/scale_bench/crowd_process.rs and bench/compare/crowd.py describe its input and output.
//
// Usage: crowd CLIENTS LEASE_MS SPACING_US GRACE_MS
//
// The addresses and the TLS files come from lockctl's environment variables.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	plumeria "example.org/plumeria/clients/go"
)

// Timeout for connecting and for acquiring.
const callTimeout = 120 * time.Second

type holder struct {
	number int
	client *plumeria.Client
	// The first lock, or nil if the client failed to acquire it.
	guard *plumeria.Guard
}

type tally struct {
	Succeeded        int    `json:"succeeded"`
	Failed           int    `json:"failed"`
	Limited          int    `json:"limited"`
	SlowestFailureMs int64  `json:"slowest_failure_ms"`
	Example          string `json:"example,omitempty"`
}

func main() {
	var clients, leaseMs, spacingUs, graceMs int
	if _, err := fmt.Sscan(strings.Join(os.Args[1:], " "), &clients, &leaseMs, &spacingUs, &graceMs); err != nil {
		log.Fatal("usage: crowd CLIENTS LEASE_MS SPACING_US GRACE_MS")
	}
	config := plumeria.Config{
		Lease: time.Duration(leaseMs) * time.Millisecond, ConnectTimeout: callTimeout, Logf: func(string, ...any) {},
	}
	var all, holders []*holder
	for number := 0; number < clients; number++ {
		all = append(all, &holder{number: number})
	}
	execute(all, time.Duration(spacingUs)*time.Microsecond, func(h *holder) (err error) {
		if h.client, err = plumeria.Connect(context.Background(), config); err == nil {
			h.guard, err = h.acquire("held", plumeria.OutageGrace(time.Duration(graceMs)*time.Millisecond))
		}
		return err
	})
	for _, h := range all {
		if h.guard != nil {
			holders = append(holders, h)
		}
	}
	for round, lines := 0, bufio.NewScanner(os.Stdin); lines.Scan(); round++ {
		acquireNew := func(h *holder) error {
			// The Rust version does not release this lock either.
			_, err := h.acquire(fmt.Sprint("round-", round))
			return err
		}
		switch lines.Text() {
		case `"Acquire"`:
			execute(holders, 0, acquireNew)
		case `"AcquireOne"`:
			execute(holders[:1], 0, acquireNew)
		case `"CheckGuard"`:
			execute(holders, 0, func(h *holder) error { return h.guard.Confirm(context.Background()) })
		default:
			log.Fatalf("'%s' is not an order", lines.Text())
		}
	}
}

func (h *holder) acquire(prefix string, options ...plumeria.Option) (*plumeria.Guard, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return h.client.Acquire(ctx, fmt.Sprintf("%s/%d-%d", prefix, os.Getpid(), h.number), options...)
}

// execute starts work for one holder per spacing interval, and prints the tally when all have finished.
func execute(holders []*holder, spacing time.Duration, work func(*holder) error) {
	var (
		sum     tally
		mu      sync.Mutex
		running sync.WaitGroup
	)
	for _, h := range holders {
		running.Go(func() {
			time.Sleep(time.Duration(h.number) * spacing)
			began := time.Now()
			err := work(h)
			mu.Lock()
			defer mu.Unlock()
			sum.add(err, time.Since(began))
		})
	}
	running.Wait()
	if err := json.NewEncoder(os.Stdout).Encode(sum); err != nil {
		log.Fatal(err)
	}
}

func (t *tally) add(err error, took time.Duration) {
	if err == nil {
		t.Succeeded++
		return
	}
	if t.Failed == t.Limited {
		t.Example = err.Error()
	}
	t.Failed++
	if strings.Contains(err.Error(), "limit") {
		t.Limited++
	}
	if took.Milliseconds() > t.SlowestFailureMs {
		t.SlowestFailureMs = took.Milliseconds()
	}
}
