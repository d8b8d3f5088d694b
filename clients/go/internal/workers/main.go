// Command workers is the worker program in Go for bench/run worker. Each connection has a goroutine.
// bench/comparison/src/workers.rs describes its arguments and its output.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"math/rand"
	"net"
	"os"
	"strconv"
	"strings"
	"sync/atomic"

	plumeria "example.org/plumeria/clients/go"
)

const names = 2000

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: workers SYSTEM ENDPOINTS CONNECTIONS")
	}
	system, endpoints := os.Args[1], strings.Split(os.Args[2], ",")
	connections, err := strconv.Atoi(os.Args[3])
	check(err)
	workers := make([]func(name string), connections)
	for i := range workers {
		if system == "plumeria" {
			workers[i] = onPlumeria(endpoints)
		} else {
			workers[i] = onValkey(endpoints[0], system == "valkey-replicated")
		}
	}
	var uses atomic.Uint64
	for _, use := range workers {
		go func(use func(string)) {
			for {
				use("workers/" + strconv.Itoa(rand.Intn(names)))
				uses.Add(1)
			}
		}(use)
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fmt.Println(uses.Load())
	}
}

func onPlumeria(endpoints []string) func(string) {
	ctx := context.Background()
	client, err := plumeria.Connect(ctx, plumeria.Config{Endpoints: endpoints})
	check(err)
	return func(name string) {
		check(client.Do(ctx, name, func(context.Context, *plumeria.Guard) error { return nil }))
	}
}

// onValkey sends the same commands as bench/comparison/src/systems/valkey.rs.
func onValkey(endpoint string, isReplicated bool) func(string) {
	socket, err := net.Dial("tcp", endpoint)
	check(err)
	reader := bufio.NewReader(socket)
	// call returns the last line of an answer that has this number of lines.
	call := func(lines int, words ...string) (last string) {
		request := fmt.Appendf(nil, "*%d\r\n", len(words))
		for _, word := range words {
			request = fmt.Appendf(request, "$%d\r\n%s\r\n", len(word), word)
		}
		_, err := socket.Write(request)
		for check(err); lines > 0; lines-- {
			last, err = reader.ReadString('\n')
			if check(err); last[0] == '-' {
				log.Fatal(last)
			}
		}
		return strings.TrimSpace(last)
	}
	return func(name string) {
		value := strconv.Itoa(rand.Int())
		for call(1, "SET", name, value, "NX", "PX", "60000") != "+OK" {
		}
		for isReplicated && call(3, "WAITAOF", "1", "1", "10") == ":0" {
		}
		if call(1, "DELIFEQ", name, value) != ":1" {
			log.Fatalf("Valkey lost the lock %s", name)
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
