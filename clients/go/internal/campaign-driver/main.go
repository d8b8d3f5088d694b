// Command campaign-driver lets the fault campaign and the conformance suite use the Go library. It reads commands from
// standard input and executes them concurrently. See tests/conformance/README.md for the commands.
//
// Usage: campaign-driver ENDPOINTS NAME LEASE_MS [KEY=VALUE...]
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
	"sync/atomic"
	"time"

	plumeria "example.org/plumeria/clients/go"
)

// held is a guard or a permit.
type held interface {
	ValidFor() time.Duration
	Context() context.Context
	Confirm(context.Context) error
	Release() error
}

type driver struct {
	client *plumeria.Client
	// Maps command IDs to values of type held.
	held sync.Map
	// Number of lost sessions.
	losses atomic.Int32
	// Grace period for subsequent acquisitions, in nanoseconds.
	graceNs  atomic.Int64
	recorder recorder
}

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: campaign-driver ENDPOINTS NAME LEASE_MS [KEY=VALUE...]")
	}
	var d driver
	config := d.configure(os.Args[1:])
	config.OnSessionLost = func() { d.losses.Add(1) }
	connected := make(chan struct{})
	go func() {
		d.client = connect(config)
		close(connected)
	}()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		go func(words []string) {
			<-connected
			if answer, err := d.execute(words[0], words[1], words[2:]); err != nil {
				fmt.Println(words[1], failure(err))
			} else if answer != "" {
				fmt.Println(words[1], answer)
			}
		}(strings.Fields(lines.Text()))
	}
	select {
	case <-connected:
		// The campaign has finished with these guards, and Close would otherwise wait for their guarantees to expire.
		d.held.Range(func(_, guard any) bool {
			guard.(held).Release()
			return true
		})
		d.client.Close()
	default:
	}
}

func (d *driver) configure(arguments []string) plumeria.Config {
	config := plumeria.Config{Name: arguments[1], Lease: milliseconds(arguments[2]), Logf: log.Printf}
	if arguments[0] != "-" {
		config.Endpoints = arguments[:1]
	}
	for _, setting := range arguments[3:] {
		switch key, value, _ := strings.Cut(setting, "="); {
		case setting == "cache=true":
			config.Caching = plumeria.AdaptiveCache
		case setting == "cache=false":
			config.Caching = plumeria.NeverCache
		case key == "lock_delay_ms":
			config.LockDelay = milliseconds(value)
		case key == "connect_timeout_ms":
			config.ConnectTimeout = milliseconds(value)
		case key == "grace_ms":
			d.graceNs.Store(int64(milliseconds(value)))
		case setting == "listener=record" || setting == "listener=faulty":
			d.recorder.isFaulty = value == "faulty"
			config.Listener = &d.recorder
		case key == "hook":
			config.OnRevoke = func(_ context.Context, r *plumeria.Revocation) error { return appendLine(value, r.Name) }
		default:
			log.Fatal("unknown setting ", setting)
		}
	}
	return config
}

func (d *driver) grace() time.Duration { return time.Duration(d.graceNs.Load()) }

// options adds the OutageGrace option if a grace period is set.
func (d *driver) options(given ...plumeria.Option) []plumeria.Option {
	if grace := d.grace(); grace != 0 {
		return append(given, plumeria.OutageGrace(grace))
	}
	return given
}

func appendLine(path, line string) error {
	file, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = fmt.Fprintln(file, line)
	return err
}

func connect(config plumeria.Config) *plumeria.Client {
	for {
		client, err := plumeria.Connect(context.Background(), config)
		if err == nil {
			return client
		} else if errors.Is(err, plumeria.ErrInvalid) {
			fmt.Println("0 invalid", err)
			os.Exit(2)
		} else if !errors.Is(err, plumeria.ErrUnavailable) {
			log.Fatal(err)
		}
		log.Print(err)
	}
}

// execute runs a command and returns its final response, or "".
func (d *driver) execute(command, id string, arguments []string) (string, error) {
	switch command {
	case "acquire":
		return d.acquire(id, arguments[0], arguments[2], modes[arguments[1]])
	case "hold":
		return d.acquire(id, arguments[0], "-1", plumeria.MaxHold(milliseconds(arguments[1])))
	case "all":
		return d.acquireAll(id, arguments[0], arguments[1:])
	case "permit":
		semaphore := d.client.Semaphore(arguments[0], number(arguments[1])).WithWeight(number(arguments[2]))
		return d.acquirePermit(id, semaphore.WithOutageGrace(d.grace()), arguments[3])
	case "valid":
		if guard, ok := d.held.Load(id); ok {
			return fmt.Sprint("valid ", guard.(held).ValidFor().Milliseconds()), nil
		}
		return "valid 0", nil
	case "release":
		if guard, ok := d.held.LoadAndDelete(id); ok {
			guard.(held).Release()
		}
		return "released", nil
	case "signal", "confirm", "finish":
		return d.executeOnAcquisition(command, id)
	case "grace":
		d.graceNs.Store(int64(milliseconds(arguments[0])))
		return "set", nil
	case "job":
		return d.job(id, arguments[0], milliseconds(arguments[1]))
	case "transfer":
		return d.transfer(id, milliseconds(arguments[0]))
	case "claim":
		return d.claim(id, strings.Join(arguments, ""))
	case "ticket":
		return d.acquireWithTicket(id, arguments[0], milliseconds(arguments[1]), arguments[2])
	case "cancel":
		isFreed, err := d.client.CancelTicket(context.Background(), arguments[0])
		return fmt.Sprint("cancelled ", isFreed), err
	case "once":
		return d.runOnce(arguments[0], milliseconds(arguments[1]))
	case "use":
		return d.use(arguments[0], number(arguments[1]), arguments[2] == "token")
	case "last":
		return "", d.useAndDie(arguments[0], number(arguments[1]))
	case "block":
		return "", d.runSection(id, arguments[0], milliseconds(arguments[1]))
	case "enter":
		return "", d.enter(id, arguments)
	case "nest":
		return d.nest(id)
	case "late":
		return d.readLate(arguments[0], number(arguments[1]))
	case "throw":
		return d.throw(arguments[0])
	case "watch":
		return d.watch(arguments[0], arguments[1] == "exact")
	case "state":
		return fmt.Sprint("state ", d.client.State(), " ", d.losses.Load()), nil
	case "events":
		return d.recorder.events(), nil
	case "close":
		return "closed", d.client.Close()
	}
	return "", errors.New("unknown command " + command)
}

func (d *driver) executeOnAcquisition(command, id string) (string, error) {
	value, _ := d.held.Load(id)
	acquisition, isHeld := value.(held)
	switch {
	case !isHeld:
		return "", errors.New("no use has the id " + id)
	case command == "signal":
		return fmt.Sprint("signal ", acquisition.Context().Err() != nil), nil
	case command == "confirm":
		return "confirmed", acquisition.Confirm(context.Background())
	}
	defer d.held.Delete(id)
	if section, isSection := acquisition.(*openSection); isSection {
		return "finished", section.finish()
	}
	return "finished", acquisition.Release()
}

var modes = map[string]plumeria.Mode{"exclusive": plumeria.Exclusive, "shared": plumeria.Shared}

func (d *driver) acquire(id, name, timeout string, option plumeria.Option) (string, error) {
	ctx, cancel := contextWithTimeout(timeout)
	defer cancel()
	acquire := d.client.Acquire
	if timeout == "0" {
		acquire = d.client.TryAcquire
	}
	guard, err := acquire(ctx, name, d.options(option)...)
	if err != nil {
		return "", err
	}
	d.held.Store(id, guard)
	return fmt.Sprint("granted ", guard.Token()), nil
}

func (d *driver) acquireAll(id, timeout string, names []string) (answer string, err error) {
	ctx, cancel := contextWithTimeout(timeout)
	defer cancel()
	locks := map[string]plumeria.Mode{}
	for _, name := range names {
		locks[name] = plumeria.Exclusive
	}
	var guard *plumeria.Guard
	if timeout == "0" {
		guard, err = d.client.TryAcquireAll(ctx, locks, d.options()...)
	} else {
		guard, err = d.client.AcquireAllWith(ctx, locks, d.options()...)
	}
	if err != nil {
		return "", err
	}
	d.held.Store(id, guard)
	return "granted" + strings.Repeat(fmt.Sprint(" ", guard.Token()), len(names)), nil
}

func (d *driver) acquirePermit(id string, semaphore plumeria.Semaphore, timeout string) (string, error) {
	ctx, cancel := contextWithTimeout(timeout)
	defer cancel()
	acquire := semaphore.Acquire
	if timeout == "0" {
		acquire = semaphore.TryAcquire
	}
	permit, err := acquire(ctx)
	if err != nil {
		return "", err
	}
	d.held.Store(id, permit)
	return fmt.Sprint("granted ", permit.Token(), " ", permit.Slot()), nil
}

func (d *driver) run(name string, schedule plumeria.Schedule, work func(context.Context, plumeria.Run) error) (plumeria.Once, error) {
	return d.client.RunOnceWith(context.Background(), name, schedule, work, plumeria.OutageGrace(d.grace()))
}

func (d *driver) runOnce(name string, period time.Duration) (string, error) {
	job := func(context.Context, plumeria.Run) error { return nil }
	once, err := d.run(name, plumeria.Schedule{Period: period}, job)
	if once.Ran {
		return fmt.Sprint("started ", once.Period.Start.UnixMilli()), nil
	}
	return "skipped", err
}

func (d *driver) use(name string, count int, readsToken bool) (string, error) {
	var tokens strings.Builder
	for range count {
		err := d.client.Do(context.Background(), name, func(_ context.Context, guard *plumeria.Guard) error {
			if readsToken {
				fmt.Fprint(&tokens, " ", guard.Token())
			}
			return nil
		}, d.options()...)
		if err != nil {
			return "", err
		}
	}
	return "used" + tokens.String(), nil
}

func (d *driver) useAndDie(name string, count int) error {
	self, err := os.FindProcess(os.Getpid())
	if err == nil {
		_, err = d.use(name, count, false)
	}
	if err != nil {
		return err
	}
	return self.Kill()
}

func (d *driver) runSection(id, name string, stop time.Duration) error {
	hasEntered := false
	err := d.client.Do(context.Background(), name, func(ctx context.Context, _ *plumeria.Guard) error {
		hasEntered = true
		fmt.Println(id, "entered")
		<-ctx.Done()
		time.Sleep(stop)
		fmt.Println(id, "left")
		return nil
	}, d.options()...)
	if hasEntered {
		return nil
	}
	return err
}

func (d *driver) watch(name string, isExact bool) (string, error) {
	watch := d.client.Watch(name)
	if isExact {
		watch = d.client.WatchLock(name)
	}
	_, err := watch.Next(context.Background())
	var answer strings.Builder
	answer.WriteString("watching")
	for _, lock := range watch.Locks() {
		if len(lock.Holders) > 0 {
			answer.WriteString(" " + lock.Name)
		}
	}
	return answer.String(), err
}

func failure(err error) string {
	var kinds []string
	for _, kind := range []struct {
		word string
		err  error
	}{
		{"timeout", context.DeadlineExceeded}, {"unavailable", plumeria.ErrUnavailable},
		{"lost", plumeria.ErrLost}, {"closed", plumeria.ErrClosed},
	} {
		if errors.Is(err, kind.err) {
			kinds = append(kinds, kind.word)
		}
	}
	text := strings.ReplaceAll(err.Error(), "\n", " ")
	switch words := strings.Join(kinds, "+"); {
	case words == "timeout" || errors.Is(err, plumeria.ErrInUse):
		return "timeout"
	case words != "":
		return "lost " + words + " " + text
	}
	return "error " + text
}

func contextWithTimeout(timeout string) (context.Context, context.CancelFunc) {
	if timeout == "-1" || timeout == "0" {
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
