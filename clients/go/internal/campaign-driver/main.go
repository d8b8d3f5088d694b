// Command campaign-driver lets the fault campaign use the Go library. It executes the commands on its
// standard input concurrently, and answers each with one line. tests/README.md describes the campaign.
//
// Usage: campaign-driver ENDPOINTS NAME LEASE_MS
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	plumeria "example.org/plumeria/clients/go"
)

// held is a guard or a permit.
type held interface {
	ValidFor() time.Duration
	Release() error
}

type driver struct {
	client *plumeria.Client
	// The values are of type held, by the id of their command.
	held sync.Map
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: campaign-driver ENDPOINTS NAME LEASE_MS")
	}
	config := plumeria.Config{Endpoints: os.Args[1:2], Name: os.Args[2], Lease: milliseconds(os.Args[3])}
	var d driver
	connected := make(chan struct{})
	go func() {
		d.client = connect(config)
		close(connected)
	}()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		go func(words []string) {
			<-connected
			fmt.Println(words[1], d.execute(words[0], words[1], words[2:]))
		}(strings.Fields(lines.Text()))
	}
	select {
	case <-connected:
		// The campaign has stopped using them, and Close would wait for their promises.
		d.held.Range(func(id, _ any) bool { return d.execute("release", id.(string), nil) != "" })
		d.client.Close()
	default:
	}
}

func connect(config plumeria.Config) *plumeria.Client {
	for {
		client, err := plumeria.Connect(context.Background(), config)
		if err == nil {
			return client
		} else if !errors.Is(err, plumeria.ErrUnavailable) {
			log.Fatal(err)
		}
	}
}

func (d *driver) execute(command, id string, arguments []string) string {
	switch command {
	case "acquire":
		ctx, cancel := within(arguments[2])
		defer cancel()
		mode := map[string]plumeria.Mode{"exclusive": plumeria.Exclusive, "shared": plumeria.Shared}[arguments[1]]
		guard, err := d.client.Acquire(ctx, arguments[0], mode)
		if err != nil {
			return failure(err)
		}
		d.held.Store(id, guard)
		return fmt.Sprint("granted ", guard.Token())
	case "permit":
		ctx, cancel := within(arguments[3])
		defer cancel()
		permit, err := d.client.Semaphore(arguments[0], number(arguments[1])).WithWeight(number(arguments[2])).Acquire(ctx)
		if err != nil {
			return failure(err)
		}
		d.held.Store(id, permit)
		return fmt.Sprint("granted ", permit.Token(), " ", permit.Slot())
	case "valid":
		if guard, ok := d.held.Load(id); ok {
			return fmt.Sprint("valid ", guard.(held).ValidFor().Milliseconds())
		}
		return "valid 0"
	case "release":
		if guard, ok := d.held.LoadAndDelete(id); ok {
			guard.(held).Release()
		}
		return "released"
	case "once":
		schedule := plumeria.Schedule{Period: milliseconds(arguments[1])}
		job := func(context.Context, plumeria.Run) error { return nil }
		once, err := d.client.RunOnce(context.Background(), arguments[0], schedule, job)
		if once.Ran {
			return fmt.Sprint("started ", once.Period.Start.UnixMilli())
		} else if err != nil {
			return failure(err)
		}
		return "skipped"
	}
	return "error unknown command " + command
}

func failure(err error) string {
	text := strings.ReplaceAll(err.Error(), "\n", " ")
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return "timeout"
	case errors.Is(err, plumeria.ErrUnavailable), errors.Is(err, plumeria.ErrLost), errors.Is(err, plumeria.ErrClosed):
		return "lost " + text
	}
	return "error " + text
}

func within(timeout string) (context.Context, context.CancelFunc) {
	if timeout == "-1" {
		return context.WithCancel(context.Background())
	}
	return context.WithTimeout(context.Background(), milliseconds(timeout))
}

func milliseconds(text string) time.Duration { return time.Duration(number(text)) * time.Millisecond }

func number(text string) int {
	n, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return n
}
