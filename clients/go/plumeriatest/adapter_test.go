package plumeriatest_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/plumeriatest"
)

type NamedLocks struct {
	Client *plumeria.Client
	locks  sync.Map // A *namedLock for each name.
}

type namedLock struct {
	local sync.Mutex
	guard *plumeria.Guard
}

func (n *NamedLocks) Lock(name string) error {
	entry, _ := n.locks.LoadOrStore(name, new(namedLock))
	lock := entry.(*namedLock)
	lock.local.Lock()
	guard, err := n.Client.Acquire(context.Background(), name)
	if err != nil {
		lock.local.Unlock()
		return err
	}
	lock.guard = guard
	return nil
}

func (n *NamedLocks) Unlock(name string) error {
	entry, _ := n.locks.Load(name)
	lock := entry.(*namedLock)
	defer lock.local.Unlock()
	return lock.guard.Release()
}

func TestTheSampleAdapterNeverReleasesTheLockOfTheNextGoroutine(t *testing.T) {
	cluster := plumeriatest.Start(t, 1)
	locks := &NamedLocks{Client: cluster.Connect(t, plumeria.Config{})}
	third := cluster.Connect(t, plumeria.Config{})
	if err := locks.Lock("migrate"); err != nil {
		t.Fatal(err)
	}
	second := make(chan error, 1)
	go func() { second <- locks.Lock("migrate") }()

	cluster.LoseLocks(t, locks.Client)
	select {
	case err := <-second:
		t.Fatal("the second goroutine has entered before the first one's Unlock: ", err)
	case <-time.After(time.Second):
	}
	if err := locks.Unlock("migrate"); !errors.Is(err, plumeria.ErrLost) {
		t.Fatal("the first Unlock does not report the loss: ", err)
	}

	if err := <-second; err != nil {
		t.Fatal(err)
	}
	if _, err := third.TryAcquire(context.Background(), "migrate"); !errors.Is(err, plumeria.ErrInUse) {
		t.Fatal("the second goroutine does not hold the lock: ", err)
	}
	if err := locks.Unlock("migrate"); err != nil {
		t.Fatal(err)
	}
}
