// Command workers is the worker program in Go for bench/run worker. Each connection has a goroutine.
// bench/comparison/src/workers/mod.rs describes its arguments and its output.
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
	if len(os.Args) != 5 || os.Args[4] != "names" {
		log.Fatal("usage: workers SYSTEM ENDPOINTS CONNECTIONS names")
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

// onValkey sends the same commands as bench/comparison/src/workers/rust.rs.
func onValkey(endpoint string, isReplicated bool) func(string) {
	socket, err := net.Dial("tcp", endpoint)
	check(err)
	reader := bufio.NewReader(socket)
	// call writes commands, and returns the last of this number of lines that it reads.
	call := func(commands string, lines int) (last string) {
		if commands != "" {
			_, err = socket.Write([]byte(commands))
		}
		for check(err); lines > 0; lines-- {
			last, err = reader.ReadString('\n')
			if check(err); last[0] == '-' {
				log.Fatal(last)
			}
		}
		return strings.TrimSpace(last)
	}
	wait, waitLines, unread := "", 0, 0
	if isReplicated {
		wait, waitLines = "WAITAOF 1 1 10\r\n", 3
	}
	return func(name string) {
		lock, set, replicas := name+" "+strconv.Itoa(rand.Int()), "", ""
		for ; set != "+OK"; unread = 0 {
			set = call("SET "+lock+" NX PX 60000\r\n"+wait, unread+1)
			replicas = call("", waitLines)
		}
		for replicas == ":0" {
			replicas = call(wait, waitLines)
		}
		call("DELIFEQ "+lock+"\r\n", 0)
		unread = 1
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
