package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/jackc/pgx/v5"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func etcdSteps(endpoints []string) steps {
	session := etcdSession(endpoints)
	client := session.Client()
	put := func(name string, value int) {
		must(client.Put(ctx, name, strconv.Itoa(value), etcd.WithLease(session.Lease())))
	}
	lock := func(name string, _ int) {
		mutex := concurrency.NewMutex(session, name)
		check(mutex.Lock(ctx))
		check(mutex.Unlock(ctx))
	}
	return steps{
		"lock":         lock,
		"again":        lock,
		"connect-hold": func(name string, _ int) { check(concurrency.NewMutex(etcdSession(endpoints), name).Lock(ctx)) },
		"try": func(name string, _ int) {
			mutex := concurrency.NewMutex(session, name)
			check(mutex.TryLock(ctx))
			check(mutex.Unlock(ctx))
		},
		"busy": func(name string, _ int) {
			err := concurrency.NewMutex(session, name).TryLock(ctx)
			expect(errors.Is(err, concurrency.ErrLocked), fmt.Sprint("a try of a busy lock returned ", err))
		},
		"lead": func(name string, _ int) {
			election := concurrency.NewElection(session, name)
			check(election.Campaign(ctx, "address"))
			check(election.Resign(ctx))
		},
		"inspect": func(name string, _ int) { must(concurrency.NewElection(session, name).Leader(ctx)) },
		"list": func(name string, size int) {
			expect(len(must(client.Get(ctx, name+"/", etcd.WithPrefix())).Kvs) == size, "the listing is incomplete")
		},
		"connect": func(string, int) {
			other := etcdSession(endpoints)
			check(other.Close())
			check(other.Client().Close())
		},
		"hold": func(name string, _ int) { check(concurrency.NewMutex(session, name).Lock(ctx)) },
		"watch": func(name string, size int) {
			concurrently(name, size, func(name string, _ int) {
				changes := client.Watch(ctx, name, etcd.WithCreatedNotify())
				<-changes
				go func() {
					for change := range changes {
						for _, event := range change.Events {
							fmt.Println(string(event.Kv.Value))
						}
					}
				}()
			})
		},
		"fill":    func(name string, size int) { concurrently(name, size, put) },
		"publish": put,
	}
}

func zooKeeperSteps(endpoints []string) steps {
	connection := zooKeeperConnection(endpoints)
	lock := func(name string, _ int) {
		mutex := zooKeeperLock(connection, name)
		check(mutex.Lock())
		check(mutex.Unlock())
	}
	return steps{
		"lock":         lock,
		"again":        lock,
		"hold":         func(name string, _ int) { check(zooKeeperLock(connection, name).Lock()) },
		"connect-hold": func(name string, _ int) { check(zooKeeperLock(zooKeeperConnection(endpoints), name).Lock()) },
	}
}

func valkeySteps(endpoints []string) steps {
	locks := redlock(endpoints)
	lock := func(name string, _ int) {
		mutex := locks.NewMutex(name)
		check(mutex.Lock())
		must(mutex.Unlock())
	}
	return steps{
		"lock":         lock,
		"again":        lock,
		"busy":         func(name string, _ int) { expect(locks.NewMutex(name).TryLock() != nil, "a busy lock was granted") },
		"hold":         func(name string, _ int) { check(locks.NewMutex(name, redsync.WithExpiry(time.Hour)).Lock()) },
		"connect-hold": func(name string, _ int) { check(redlock(endpoints).NewMutex(name).Lock()) },
	}
}

func connectPostgres() *pgx.Conn {
	return must(pgx.Connect(ctx, os.Getenv("DATABASE_URL")))
}

// postgresSteps uses advisory locks, whose keys are a hash of the name and an index.
func postgresSteps([]string) steps {
	db := connectPostgres()
	call := func(function string) func(string, int) {
		return func(name string, _ int) { must(db.Exec(ctx, "SELECT "+function+"(hashtext($1), 0)", name)) }
	}
	answer := func(function, name string) (yes bool) {
		check(db.QueryRow(ctx, "SELECT "+function+"(hashtext($1), 0)", name).Scan(&yes))
		return yes
	}
	callAll := func(function, name string, size int) {
		must(db.Exec(ctx, "SELECT "+function+"(hashtext($1), i) FROM generate_series(1, $2::int) i", name, size))
	}
	pair := func(lock, unlock string) func(string, int) {
		return func(name string, _ int) {
			call(lock)(name, 1)
			expect(answer(unlock, name), "the lock was not held")
		}
	}
	return steps{
		"lock":   pair("pg_advisory_lock", "pg_advisory_unlock"),
		"shared": pair("pg_advisory_lock_shared", "pg_advisory_unlock_shared"),
		"try":    pair("pg_try_advisory_lock", "pg_advisory_unlock"),
		"busy":   func(name string, _ int) { expect(!answer("pg_try_advisory_lock", name), "a busy lock was granted") },
		"set": func(name string, size int) {
			callAll("pg_advisory_lock", name, size)
			callAll("pg_advisory_unlock", name, size)
		},
		"fence": func(name string, size int) {
			check(pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
				callAll("pg_advisory_xact_lock", name, size)
				return write(ctx, tx)
			}))
		},
		"list": func(name string, size int) {
			rows := must(db.Query(ctx, "SELECT objid, pid, mode FROM pg_locks WHERE classid = hashtext($1)::oid", name))
			expect(len(must(pgx.CollectRows(rows, pgx.RowToMap))) == size, "the listing is incomplete")
		},
		"connect":     func(string, int) { check(connectPostgres().Close(ctx)) },
		"hold":        call("pg_advisory_lock"),
		"hold-shared": call("pg_advisory_lock_shared"),
		"fill":        func(name string, size int) { callAll("pg_advisory_lock", name, size) },
	}
}
