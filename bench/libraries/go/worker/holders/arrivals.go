package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// A visitor gives up after Plumeria's default connect timeout.
const visitTimeout = 10 * time.Second

var names atomic.Int64

func newName() string { return fmt.Sprint("bench/new-", os.Getpid(), "-", names.Add(1)) }

// visit simulates a short job. It connects, acquires a lock and closes its client, which releases the lock. It calls
// admitted once it holds the lock.
func visit(connect connector, admitted func()) {
	ctx, cancel := context.WithTimeout(context.Background(), visitTimeout)
	defer cancel()
	c, err := connect(ctx)
	if err != nil {
		return
	}
	defer c.close()
	if _, err := c.acquire(ctx, newName()); err == nil {
		admitted()
	}
}

// atRate starts work this many times per second, regardless of how long earlier calls take, and waits for all of them.
func atRate(rate float64, count int, work func()) {
	var running sync.WaitGroup
	began := time.Now()
	for number := range count {
		time.Sleep(time.Until(began.Add(seconds(float64(number) / rate))))
		running.Go(work)
	}
	running.Wait()
}

// admissions counts the visitors that acquire their lock before the deadline.
type admissions struct {
	end   time.Time
	count atomic.Int64
}

func (a *admissions) add() {
	if time.Now().Before(a.end) {
		a.count.Add(1)
	}
}

// fixedRateThroughput returns the admissions per second while visitors arrive at a fixed rate.
func fixedRateThroughput(connect connector, rate, duration float64) float64 {
	admitted := admissions{end: time.Now().Add(seconds(duration))}
	atRate(rate, int(rate*duration), func() { visit(connect, admitted.add) })
	return float64(admitted.count.Load()) / duration
}

// closedLoopThroughput returns the admissions per second with a fixed number of visitors, each replaced only when it
// has finished.
func closedLoopThroughput(connect connector, visitors int, duration float64) float64 {
	admitted := admissions{end: time.Now().Add(seconds(duration))}
	var running sync.WaitGroup
	for range visitors {
		running.Go(func() {
			for time.Now().Before(admitted.end) {
				visit(connect, admitted.add)
			}
		})
	}
	running.Wait()
	return float64(admitted.count.Load()) / duration
}

// startHolders starts holders at a fixed rate. Each keeps retrying until it holds a lock or time runs out.
func startHolders(connect connector, rate float64, count int, limit float64) (locks []func() bool) {
	ctx, cancel := context.WithTimeout(context.Background(), seconds(limit))
	defer cancel()
	var mu sync.Mutex
	atRate(rate, count, func() {
		var c client
		for name := newName(); ctx.Err() == nil; time.Sleep(retryAfter) {
			if c == nil {
				c, _ = connect(ctx)
			} else if lock, err := c.acquire(ctx, name); err == nil {
				mu.Lock()
				defer mu.Unlock()
				locks = append(locks, lock)
				return
			}
		}
	})
	return locks
}

func seconds(count float64) time.Duration { return time.Duration(count * float64(time.Second)) }
