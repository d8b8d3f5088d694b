//go:build unix

// Command loop uses one lock in a tight loop with the default settings, and prints the CPU time of a use
// in ns. It builds with every version of the library.
//
// Usage: loop ENDPOINTS
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"syscall"

	plumeria "example.org/plumeria/clients/go"
)

// The time includes the uses before the lock is cached.
const uses = 2_000_000

func main() {
	ctx := context.Background()
	client, err := plumeria.Connect(ctx, plumeria.Config{Endpoints: os.Args[1:]})
	check(err)
	defer client.Close()
	began := cpuTime()
	for i := 0; i < uses; i++ {
		guard, err := client.Acquire(ctx, "bench/go/loop")
		check(err)
		check(guard.Release())
	}
	fmt.Println(float64(cpuTime()-began) / uses)
}

func cpuTime() int64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return usage.Utime.Nano() + usage.Stime.Nano()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
