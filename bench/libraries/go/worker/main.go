// Command worker is the worker in Go. bench/compare/workers.py describes its arguments and its output.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// retryAfter is shorter than the timeouts of the libraries for etcd and ZooKeeper, which are seconds.
const retryAfter = 100 * time.Millisecond

// A use acquires and releases a lock.
type use func(name string) error

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: worker SYSTEM ENDPOINTS TASKS WORK")
	}
	system, endpoints, work := os.Args[1], strings.Split(os.Args[2], ","), os.Args[4]
	tasks := must(strconv.Atoi(os.Args[3]))
	step := stepOf(connect(system, endpoints, work == "fenced"), work)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		end := time.UnixMilli(must(strconv.ParseInt(input.Text(), 10, 64)))
		if work == "failover" {
			fmt.Println(longest(step, end).Microseconds())
		} else {
			fmt.Println(count(step, tasks, end))
		}
	}
}

func stepOf(use use, work string) func() {
	var names atomic.Uint64
	prefix := fmt.Sprintf("bench/%d-", os.Getpid())
	useNew := func() error { return use(prefix + strconv.FormatUint(names.Add(1), 10)) }
	switch work {
	case "new":
		return func() { check(useNew()) }
	case "fenced":
		return func() { check(use("bench/same")) }
	case "cached":
		return func() {
			for range 1000 {
				check(use("bench/same"))
			}
		}
	case "failover":
		return func() { retry(useNew) }
	}
	panic("there is no work " + work)
}

// retry begins attempts until one of them has succeeded.
func retry(attempt func() error) {
	done := make(chan struct{})
	succeed := sync.OnceFunc(func() { close(done) })
	for {
		go func() {
			if attempt() == nil {
				succeed()
			}
		}()
		select {
		case <-done:
			return
		case <-time.After(retryAfter):
		}
	}
}

func count(step func(), tasks int, end time.Time) uint64 {
	var steps atomic.Uint64
	var running sync.WaitGroup
	for range tasks {
		running.Go(func() {
			for step(); time.Now().Before(end); step() {
				steps.Add(1)
			}
		})
	}
	running.Wait()
	return steps.Load()
}

func longest(step func(), end time.Time) (gap time.Duration) {
	for began := time.Now(); began.Before(end); began = time.Now() {
		step()
		gap = max(gap, time.Since(began))
	}
	return gap
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
