// Command holders runs Plumeria or etcd clients that hold one lock each, for bench/run pauses and overload.
//
// Usage: holders SYSTEM ENDPOINTS PREFIX CLIENTS GRACE_S
//
// Client N holds the lock PREFIX-N. The TLS files come from lockctl's environment variables. The command prints the
// number of clients once they all hold their locks, and then answers each input line with a number:
//
//   - "lost": the number of lost locks. The answer waits until each suspended lock is valid or lost.
//   - "acquire NAME": the seconds it takes the first client to acquire this lock, including retries.
//   - "arrive RATE SECONDS": the admissions per second while short-lived clients arrive at this rate.
//   - "sustain CLIENTS SECONDS": the same with a fixed number of such clients at a time.
//   - "gather RATE CLIENTS SECONDS": the number of additional holders that acquire a lock within this time.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"
)

const (
	// Plumeria's default lease, which the etcd clients use too.
	lease = 15 * time.Second
	// Client starts are spread evenly over this time, so that they do not all renew at the same moment.
	startWithin = lease / 5
	retryAfter  = 10 * time.Millisecond
	// On a busy machine, the default of 10 s can abort the run before it has begun.
	connectTimeout = 2 * time.Minute
)

// A client has its own connections and its own session.
type client interface {
	// acquire waits for a lock and keeps it. It opens a new session if the last one has ended.
	acquire(ctx context.Context, name string) (isHeld func() bool, err error)
	// close ends the session, which releases its locks.
	close()
}

// A connector creates a client. It keeps retrying until ctx is done.
type connector func(ctx context.Context) (client, error)

func main() {
	var system, endpoints, prefix string
	var count, graceS int
	_, err := fmt.Sscan(strings.Join(os.Args[1:], " "), &system, &endpoints, &prefix, &count, &graceS)
	if err != nil || count < 1 {
		log.Fatal("usage: holders SYSTEM ENDPOINTS PREFIX CLIENTS GRACE_S")
	}
	connect := connectorOf(system, strings.Split(endpoints, ","), time.Duration(graceS)*time.Second)
	clients, locks := make([]client, count), make([]func() bool, count)
	began, spacing := time.Now(), startWithin/time.Duration(count)
	for number := range count {
		time.Sleep(time.Until(began.Add(time.Duration(number) * spacing)))
		ctx, cancel := context.WithTimeout(context.Background(), connectTimeout)
		clients[number] = must(connect(ctx))
		locks[number] = must(clients[number].acquire(ctx, fmt.Sprint(prefix, "-", number)))
		cancel()
	}
	fmt.Println(count)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var rate, duration float64
		switch order, arguments, _ := strings.Cut(input.Text(), " "); order {
		case "lost":
			fmt.Println(countLost(locks))
		case "acquire":
			fmt.Println(timeAcquire(clients[0], arguments).Seconds())
		case "arrive":
			must(fmt.Sscan(arguments, &rate, &duration))
			fmt.Println(fixedRateThroughput(connect, rate, duration))
		case "sustain":
			must(fmt.Sscan(arguments, &count, &duration))
			fmt.Println(closedLoopThroughput(connect, count, duration))
		case "gather":
			must(fmt.Sscan(arguments, &rate, &count, &duration))
			gathered := startHolders(connect, rate, count, duration)
			locks = append(locks, gathered...)
			fmt.Println(len(gathered))
		default:
			log.Fatalf("'%s' is not an order", input.Text())
		}
	}
}

func countLost(locks []func() bool) (lost int) {
	for _, isHeld := range locks {
		if !isHeld() {
			lost++
		}
	}
	return lost
}

// kept prevents the garbage collector from releasing the locks that timeAcquire acquires.
var kept []func() bool

func timeAcquire(c client, name string) time.Duration {
	began := time.Now()
	for {
		if lock, err := c.acquire(context.Background(), name); err == nil {
			kept = append(kept, lock)
			return time.Since(began)
		}
		time.Sleep(retryAfter)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
