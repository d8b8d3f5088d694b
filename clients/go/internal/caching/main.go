// Command caching compares the default caching with its alternatives, in alternating rounds on one member.
// Run it in clients/go. It needs lock-server in PATH or in PLUMERIA_SERVER.
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/plumeriatest"
)

var (
	rounds   = flag.Int("rounds", 5, "number of rounds")
	duration = flag.Duration("duration", 2*time.Second, "length of one measurement, and of its warm-up")
	old      = flag.String("old", "", "folder clients/go of another version, for the tight loop")
)

const (
	clients, tasks = 4, 16
	// Names of each client. As many names for each client move between all of them.
	ownNames = 250
	// Each request has one name, so this text counts the requests.
	stem = "bench/go/"
)

// names returns the next name of a client.
type names func(random *rand.Rand, client int) string

func once(random *rand.Rand, _ int) string { return fmt.Sprint(stem, "once/", random.Uint64()) }

func move(random *rand.Rand, _ int) string { return fmt.Sprint(stem, random.Intn(clients*ownNames)) }

func stay(random *rand.Rand, client int) string {
	if random.Float64() < 0.95 {
		return fmt.Sprint(stem, "own/", client, "/", random.Intn(ownNames))
	}
	return move(random, client)
}

func main() {
	flag.Parse()
	if *rounds < 1 || *duration < time.Millisecond {
		log.Fatal("-rounds must be at least 1, and -duration at least 1ms")
	}
	// The cluster also ends if this program fails.
	cluster, err := plumeriatest.New(1)
	check(err)
	defer cluster.Stop()
	if *old != "" {
		compareLoops(cluster.Endpoints)
	}
	fmt.Println("| names | compared with | rate of the default / its rate | requests per use: default | other |\n|---|---|---:|---:|---:|")
	for _, row := range []struct {
		text  string
		names names
		other plumeria.Caching
	}{
		{"95 % stay with one client | `AdaptiveCache`", stay, plumeria.AdaptiveCache},
		{"each once | `NeverCache`", once, plumeria.NeverCache},
		{"move between clients | `NeverCache`", move, plumeria.NeverCache},
	} {
		var ratios, own, others []float64
		for round := 0; round < *rounds; round++ {
			rate, requests := measure(cluster.Endpoints, row.names, plumeria.HotCache)
			otherRate, otherRequests := measure(cluster.Endpoints, row.names, row.other)
			ratios, own, others = append(ratios, rate/otherRate), append(own, requests), append(others, otherRequests)
		}
		fmt.Printf("| %s | %s | %.3f | %.3f |\n", row.text, spread(ratios), median(own), median(others))
	}
}

func compareLoops(endpoints []string) {
	folder, err := os.MkdirTemp("", "plumeria-loop")
	check(err)
	defer os.RemoveAll(folder)
	source, err := filepath.Abs("internal/caching/loop/main.go")
	check(err)
	programs := []string{filepath.Join(folder, "own"), filepath.Join(folder, "old")}
	for i, module := range []string{".", *old} {
		build := exec.Command("go", "build", "-o", programs[i], source)
		build.Dir, build.Stderr = module, os.Stderr
		check(build.Run())
	}
	run := func(program string) float64 {
		output, err := exec.Command(program, endpoints...).Output()
		check(err)
		ns, err := strconv.ParseFloat(strings.TrimSpace(string(output)), 64)
		check(err)
		return ns
	}
	var ratios, times []float64
	for round := 0; round < *rounds; round++ {
		times = append(times, run(programs[0]))
		ratios = append(ratios, times[round]/run(programs[1]))
	}
	fmt.Printf("Tight loop: %.0f ns of CPU time per use, %s times that of the other version.\n\n", median(times), spread(ratios))
}

type countingSocket struct {
	net.Conn
	requests *atomic.Int64
}

func (s countingSocket) Write(frames []byte) (int, error) {
	s.requests.Add(int64(bytes.Count(frames, []byte(stem))))
	return s.Conn.Write(frames)
}

// measure returns the uses per second and the requests per use of new clients.
func measure(endpoints []string, next names, caching plumeria.Caching) (rate, requestsPerUse float64) {
	var uses, requests atomic.Int64
	var isOver atomic.Bool
	var workers sync.WaitGroup
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		socket, err := new(net.Dialer).DialContext(ctx, network, address)
		return countingSocket{socket, &requests}, err
	}
	for number := 0; number < clients; number++ {
		client, err := plumeria.Connect(context.Background(), plumeria.Config{Endpoints: endpoints, Caching: caching, Dial: dial})
		check(err)
		defer client.Close()
		workers.Add(tasks)
		for task := 0; task < tasks; task++ {
			go func(number int, random *rand.Rand) {
				defer workers.Done()
				for ; !isOver.Load(); uses.Add(1) {
					guard, err := client.Acquire(context.Background(), next(random, number))
					check(err)
					check(guard.Release())
				}
			}(number, rand.New(rand.NewSource(rand.Int63())))
		}
	}
	defer workers.Wait()
	defer isOver.Store(true)
	time.Sleep(*duration)
	uses.Store(0)
	requests.Store(0)
	began := time.Now()
	time.Sleep(*duration)
	used := float64(uses.Load())
	return used / time.Since(began).Seconds(), float64(requests.Load()) / used
}

func median(values []float64) float64 {
	sort.Float64s(values)
	return values[len(values)/2]
}

func spread(values []float64) string {
	middle := median(values)
	return fmt.Sprintf("%.2f (%.2f to %.2f)", middle, values[0], values[len(values)-1])
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
