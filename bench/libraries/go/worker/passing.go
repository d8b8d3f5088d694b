package main

import (
	"sync"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"github.com/go-zookeeper/zk"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// A mutex is one client's handle for the lock that two clients share.
type mutex struct{ lock, unlock func() error }

func newMutex(system string, endpoints []string, caching plumeria.Caching) mutex {
	switch system {
	case "etcd":
		m := concurrency.NewMutex(etcdSession(endpoints), "bench/same")
		// Unlock attempts can overlap, so each works on its own copy.
		return mutex{func() error { return m.Lock(ctx) }, func() error { own := *m; return own.Unlock(ctx) }}
	case "zookeeper":
		m := zk.NewLock(zooKeeperConnection(endpoints), "/same", zk.WorldACL(zk.PermAll))
		return mutex{m.Lock, func() error { own := *m; return own.Unlock() }}
	}
	client := must(plumeria.Connect(ctx, plumeria.Config{Endpoints: endpoints}))
	var guard *plumeria.Guard
	lock := func() (err error) {
		guard, err = client.Acquire(ctx, "bench/same", caching)
		return err
	}
	return mutex{lock, sync.OnceValue(func() error { return guard.Release() })}
}

// prepareLockHandoff prepares two clients, and returns a function that passes the lock from one to the other, once.
func prepareLockHandoff(system string, endpoints []string, isCached bool) func() {
	other := newMutex(system, endpoints, plumeria.NeverCache)
	if isCached {
		idle := newMutex(system, endpoints, plumeria.AlwaysCache)
		check(idle.lock())
		check(idle.unlock())
		return func() { check(other.lock()) }
	}
	holder, granted := newMutex(system, endpoints, plumeria.NeverCache), make(chan error)
	check(holder.lock())
	go func() { granted <- other.lock() }()
	return func() {
		go retry(holder.unlock)
		check(<-granted)
	}
}

// timeOnce returns the time of the step in µs. A deadline in the past only shows that the worker is ready.
func timeOnce(step func(), end time.Time) int64 {
	if time.Until(end) <= 0 {
		return 0
	}
	return timeRepeatedly(step, time.Now())[0]
}
