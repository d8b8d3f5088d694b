// Command worker is the Go benchmark worker. bench/compare/workers.py describes its arguments and its output.
package main

import (
	"bufio"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// retryAfter is shorter than the timeouts of the etcd and ZooKeeper libraries, which are measured in seconds.
const retryAfter = 100 * time.Millisecond

// A use acquires and releases a lock.
type use func(name string) error

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: worker SYSTEM ENDPOINTS TASKS WORK")
	}
	system, endpoints, work := os.Args[1], strings.Split(os.Args[2], ","), os.Args[4]
	if work == "features" {
		serveFeatures(system, endpoints)
		return
	}
	tasks := must(strconv.Atoi(os.Args[3]))
	var step func()
	passes := work == "waiter" || work == "revoke"
	if passes {
		step = prepareLockHandoff(system, endpoints, work == "revoke")
	} else {
		step = stepOf(connect(system, endpoints, work == "fenced"), work)
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		end := time.UnixMilli(must(strconv.ParseInt(input.Text(), 10, 64)))
		switch {
		case passes:
			fmt.Println(timeOnce(step, end))
		case work == "failover":
			fmt.Println(slices.Max(timeRepeatedly(step, end)))
		case tasks == 1:
			each := timeRepeatedly(step, end)
			// The last step finished after the deadline.
			fmt.Println(len(each)-1, strings.Trim(fmt.Sprint(each), "[]"))
		default:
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
	case "moving":
		return func() { check(use("bench/moving-" + strconv.Itoa(rand.IntN(10_000)))) }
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

// retry keeps starting attempts until one of them succeeds.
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

// timeRepeatedly repeats the step at least once, and returns the time of each repetition in µs.
func timeRepeatedly(step func(), end time.Time) (each []int64) {
	for began := time.Now(); len(each) == 0 || began.Before(end); began = time.Now() {
		step()
		each = append(each, time.Since(began).Microseconds())
	}
	return each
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
