// Holds locks, with a separate client for each. The arguments are a prefix and the number of locks. For each input
// line, it prints how many locks have been lost and how many times the clients have dialled.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	plumeria "example.org/plumeria/clients/go"
)

// Number of addresses in the client namespace. A balancer can use them to pick a member.
const hosts = 30

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	count := must(strconv.Atoi(os.Args[2]))
	clients, guards := make([]*plumeria.Client, count), make([]*plumeria.Guard, count)
	var dials atomic.Int64
	forEach(count, func(i int) {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(10, 1, 0, byte(2+i%hosts))}}
		dial := func(ctx context.Context, network, address string) (net.Conn, error) {
			dials.Add(1)
			return dialer.DialContext(ctx, network, address)
		}
		clients[i] = must(plumeria.Connect(ctx, plumeria.Config{Dial: dial}))
		guards[i] = must(clients[i].Acquire(ctx, fmt.Sprint(os.Args[1], "/", i)))
	})
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		lost := 0
		for _, guard := range guards {
			if guard.Err() != nil {
				lost++
			}
		}
		fmt.Println(lost, dials.Load())
	}
	forEach(count, func(i int) { _ = clients[i].Close() })
}

// forEach runs each host's work in its own goroutine.
func forEach(count int, work func(int)) {
	var all sync.WaitGroup
	for host := range hosts {
		all.Go(func() {
			for i := host; i < count; i += hosts {
				work(i)
			}
		})
	}
	all.Wait()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
