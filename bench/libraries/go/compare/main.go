// Command compare measures the Go library beside sync.Mutex and the Rust client, in one run on a cluster
// of three members. It needs lock-server and lockctl in PATH, both built for release.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"sort"
	"strings"
	"sync"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/plumeriatest"
)

var (
	rounds   = flag.Int("rounds", 7, "number of rounds")
	duration = flag.Duration("duration", 500*time.Millisecond, "length of one measurement")
)

// figures are the times of one client for an acquire and release, in µs.
type figures struct{ cached, newName float64 }

func main() {
	flag.Parse()
	if *rounds < 1 || *duration < time.Millisecond {
		log.Fatal("-rounds must be at least 1, and -duration at least 1ms")
	}
	// The cluster also ends if this program fails.
	cluster, err := plumeriatest.New(3)
	check(err)
	defer cluster.Stop()

	var mutex sync.Mutex
	var mutexTimes []float64
	var rust, own []figures
	for round := 0; round < *rounds; round++ {
		mutexTimes = append(mutexTimes, measure(1000, func() {
			mutex.Lock()
			mutex.Unlock()
		}))
		rust = append(rust, measureRust(cluster.Endpoints))
		own = append(own, measureGo(cluster.Endpoints, round))
	}
	fmt.Printf("| acquire and release | µs | ratio |\n|---|---:|---|\n| `sync.Mutex` | %.3g | |\n", median(mutexTimes))
	rows := func(name string, of func(figures) float64) {
		var rustTimes, ownTimes, ratios []float64
		for i := range own {
			rustTimes, ownTimes = append(rustTimes, of(rust[i])), append(ownTimes, of(own[i]))
			ratios = append(ratios, of(own[i])/of(rust[i]))
		}
		fmt.Printf("| Rust client, %s | %.4g | |\n", name, median(rustTimes))
		fmt.Printf("| Go client, %s | %.4g | %.2f × Rust client |\n", name, median(ownTimes), median(ratios))
	}
	rows("cached", func(f figures) float64 { return f.cached })
	rows("a new name", func(f figures) float64 { return f.newName })
}

func measureRust(endpoints []string) figures {
	command := exec.Command("lockctl", "bench", "--json", "--endpoints", strings.Join(endpoints, ","),
		"--clients=1", "--in-flight=1", fmt.Sprintf("--duration=%dms", duration.Milliseconds()))
	command.Stderr = os.Stderr
	output, err := command.Output()
	check(err)
	var measured struct {
		Cached   float64               `json:"cached_ns"`
		Uncached struct{ P50 float64 } `json:"uncached_us"`
	}
	check(json.Unmarshal(output, &measured))
	return figures{measured.Cached / 1000, measured.Uncached.P50}
}

// measureGo uses a new client that always caches, like lockctl bench.
func measureGo(endpoints []string, round int) figures {
	ctx := context.Background()
	client, err := plumeria.Connect(ctx, plumeria.Config{Endpoints: endpoints, Caching: plumeria.AlwaysCache})
	check(err)
	defer client.Close()
	use := func(name string) {
		guard, err := client.Acquire(ctx, name)
		check(err)
		check(guard.Release())
	}
	names := 0
	return figures{
		cached: measure(1000, func() { use("bench/go/cached") }),
		newName: measure(1, func() {
			names++
			use(fmt.Sprintf("bench/go/%d/%d", round, names))
		}),
	}
}

// measure returns the median time of a call in µs. It reads the clock once for each batch of calls.
func measure(batch int, call func()) float64 {
	var times []float64
	for began := time.Now(); len(times) == 0 || time.Since(began) < *duration; {
		started := time.Now()
		for i := 0; i < batch; i++ {
			call()
		}
		times = append(times, time.Since(started).Seconds()*1e6/float64(batch))
	}
	return median(times)
}

func median(values []float64) float64 {
	sort.Float64s(values)
	return values[len(values)/2]
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
