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
	"example.org/plumeria/clients/go/pgxfence"
	"github.com/jackc/pgx/v5"
)

const (
	permits   = 10_000
	increment = "UPDATE counter SET n = n + 1"
)

// steps contains the steps of `bench/run features`, as described in bench/compare/feature_workers.py.
type steps map[string]func(name string, size int)

func serveFeatures(system string, endpoints []string) {
	systems := map[string]func([]string) steps{"plumeria": plumeriaSteps, "etcd": etcdSteps, "postgresql": postgresSteps,
		"zookeeper": zooKeeperSteps, "valkey": valkeySteps}
	all := systems[system](endpoints)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		var step, pattern string
		var size, ms, count int
		must(fmt.Sscan(input.Text(), &step, &pattern, &size, &ms))
		began := time.Now()
		for ; count == 0 || time.Since(began) < time.Duration(ms)*time.Millisecond; count++ {
			all[step](strings.Replace(pattern, "*", strconv.Itoa(count), 1), size)
		}
		fmt.Println(time.Since(began).Nanoseconds() / int64(count))
	}
}

func plumeriaSteps(endpoints []string) steps {
	connect := func() *plumeria.Client { return must(plumeria.Connect(ctx, plumeria.Config{Endpoints: endpoints})) }
	client, database := connect(), sync.OnceValue(connectPostgres)
	fences := func() plumeria.Database[pgx.Tx] { return pgxfence.New(database(), pgx.TxOptions{}) }
	nothing := func(context.Context, *plumeria.Guard) error { return nil }
	noPermitWork := func(context.Context, *plumeria.Permit) error { return nil }
	daily := plumeria.Schedule{Period: 24 * time.Hour}
	noJobWork := func(context.Context, plumeria.Run) error { return nil }
	runs := func(name string) bool { return must(client.RunOnce(ctx, name, daily, noJobWork)).Ran }
	var crowd []*plumeria.Client
	// The map also keeps the guards from being garbage collected.
	var held sync.Map
	hold := func(name string, _ int) { held.Store(name, must(client.Acquire(ctx, name))) }
	queue := func(name string, size int) {
		for range size {
			go connect().Do(ctx, name, nothing)
		}
		for len(must(client.Inspect(ctx, name)).Waiters) < size {
			time.Sleep(10 * time.Millisecond)
		}
	}
	return steps{
		"lock":   func(name string, _ int) { check(client.Do(ctx, name, nothing)) },
		"again":  func(name string, _ int) { check(client.Do(ctx, name, nothing, plumeria.NeverCache)) },
		"shared": func(name string, _ int) { check(client.Do(ctx, name, nothing, plumeria.Shared, plumeria.NeverCache)) },
		"try":    func(name string, _ int) { check(client.Do(ctx, name, nothing, plumeria.MaxWait(0))) },
		"busy": func(name string, _ int) {
			err := client.Do(ctx, name, nothing, plumeria.MaxWait(0))
			expect(errors.Is(err, plumeria.ErrInUse), fmt.Sprint("a try of a busy lock returned ", err))
		},
		"permit": func(name string, _ int) { check(client.Semaphore(name, permits).Do(ctx, noPermitWork)) },
		"permits": func(name string, size int) {
			semaphore := client.Semaphore(name, permits).WithMaxWait(0)
			concurrently(name, size, func(string, int) { check(semaphore.Do(ctx, noPermitWork)) })
		},
		"set": func(name string, size int) { check(client.DoAll(ctx, lockSet(name, size), nothing)) },
		"lead": func(name string, _ int) {
			check(client.Do(ctx, name, func(ctx context.Context, g *plumeria.Guard) error { return g.Publish(ctx, "address") }))
		},
		"once": func(name string, _ int) { expect(runs(name), "a new job was skipped") },
		"skip": func(name string, _ int) { expect(!runs(name), "a running job ran again") },
		"crowd-skip": func(name string, size int) {
			for len(crowd) < size {
				crowd = append(crowd, connect())
			}
			var asking sync.WaitGroup
			for _, host := range crowd {
				asking.Go(func() {
					once := must(host.RunOnce(ctx, name, daily, noJobWork))
					expect(once.Done != nil, "a finished job was not reported as done")
				})
			}
			asking.Wait()
		},
		"transfer": func(name string, _ int) {
			ticket := must(must(client.Acquire(ctx, name)).Transfer(time.Minute))
			check(client.DoClaim(ctx, ticket, nothing))
		},
		"fence": func(name string, size int) {
			check(client.DoAll(ctx, lockSet(name, size), func(ctx context.Context, guard *plumeria.Guard) error {
				return fences().Fenced(ctx, guard, write)
			}, plumeria.NeverCache))
		},
		"inspect": func(name string, _ int) {
			expect(len(must(client.Inspect(ctx, name)).Holders) == 1, "the holder is missing")
		},
		"list": func(name string, size int) {
			watch := client.Watch(name + "/")
			must(watch.Next(ctx))
			expect(len(watch.Locks()) == size, "the listing is incomplete")
		},
		"connect":      func(string, int) { check(connect().Close()) },
		"hold":         hold,
		"connect-hold": func(name string, _ int) { held.Store(name, must(connect().Acquire(ctx, name))) },
		"block": func(name string, _ int) {
			hold(name, 1)
			queue(name, 1)
		},
		"hold-shared": func(name string, _ int) { held.Store(name, must(client.Acquire(ctx, name, plumeria.Shared))) },
		"watch": func(name string, size int) {
			concurrently(name, size, func(name string, _ int) {
				watch := client.WatchLock(name)
				must(watch.Next(ctx))
				go func() {
					for {
						if must(watch.Next(ctx)).Kind == plumeria.EventPublished {
							fmt.Println(watch.Lock(name).Value())
						}
					}
				}()
			})
		},

		"fill": func(name string, size int) { concurrently(name, size, hold) },
		"fill-permits": func(name string, size int) {
			semaphore := client.Semaphore(name, permits)
			concurrently(name, size, func(key string, _ int) { held.Store(key, must(semaphore.Acquire(ctx))) })
		},
		"publish": func(name string, value int) {
			guard, _ := held.Load(name)
			check(guard.(*plumeria.Guard).Publish(ctx, strconv.Itoa(value)))
		},
		"queue": queue,
		"start-job": func(name string, _ int) {
			started := make(chan struct{})
			go client.RunOnce(ctx, name, daily, func(context.Context, plumeria.Run) error { close(started); select {} })
			<-started
		},
		"create-tables": func(string, int) {
			check(fences().CreateTable(ctx))
			must(database().Exec(ctx, "CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n"))
		},
	}
}

func lockSet(name string, size int) map[string]plumeria.Mode {
	locks := make(map[string]plumeria.Mode, size)
	for index := range size {
		locks[name+"/"+strconv.Itoa(index)] = plumeria.Exclusive
	}
	return locks
}

// concurrently runs a step for each of the names under this one, and waits for all of them.
func concurrently(name string, size int, step func(name string, size int)) {
	var running sync.WaitGroup
	for index := range size {
		running.Go(func() { step(name+"/"+strconv.Itoa(index), 1) })
	}
	running.Wait()
}

func write(ctx context.Context, tx pgx.Tx) error {
	expect(must(tx.Exec(ctx, increment)).RowsAffected() == 1, "the write changed no row")
	return nil
}

func expect(isRight bool, otherwise string) {
	if !isRight {
		log.Fatal(otherwise)
	}
}
