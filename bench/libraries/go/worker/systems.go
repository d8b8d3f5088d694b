package main

import (
	"context"
	"math"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"github.com/go-redsync/redsync/v4"
	pools "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/go-zookeeper/zk"
	"github.com/redis/go-redis/v9"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

var ctx = context.Background()

func connect(system string, endpoints []string, readsToken bool) use {
	switch system {
	case "plumeria":
		return onPlumeria(endpoints, readsToken)
	case "valkey":
		return onValkey(endpoints)
	case "etcd":
		return onEtcd(endpoints)
	case "zookeeper":
		return onZooKeeper(endpoints)
	}
	panic("there is no system " + system)
}

func onPlumeria(endpoints []string, readsToken bool) use {
	client := must(plumeria.Connect(ctx, plumeria.Config{Endpoints: endpoints}))
	block := func(_ context.Context, guard *plumeria.Guard) error {
		if readsToken {
			guard.Token()
		}
		return nil
	}
	return func(name string) error { return client.Do(ctx, name, block) }
}

func redlock(endpoints []string) *redsync.Redsync {
	var servers []pools.Pool
	for _, endpoint := range endpoints {
		// With the default pool size of ten per core, most tasks would wait for a connection.
		servers = append(servers, goredis.NewPool(redis.NewClient(&redis.Options{Addr: endpoint, PoolSize: 128})))
	}
	return redsync.New(servers...)
}

func onValkey(endpoints []string) use {
	locks := redlock(endpoints)
	return func(name string) error {
		mutex := locks.NewMutex(name, redsync.WithTries(math.MaxInt))
		if err := mutex.Lock(); err != nil {
			return err
		}
		_, err := mutex.Unlock()
		return err
	}
}

func etcdSession(endpoints []string) *concurrency.Session {
	client := must(etcd.New(etcd.Config{Endpoints: endpoints, Logger: zap.NewNop()}))
	return must(concurrency.NewSession(client))
}

func onEtcd(endpoints []string) use {
	session := etcdSession(endpoints)
	return func(name string) error {
		mutex := concurrency.NewMutex(session, name)
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		return mutex.Unlock(ctx)
	}
}

type silent struct{}

func (silent) Printf(string, ...any) {}

func zooKeeperConnection(endpoints []string) *zk.Conn {
	connection, _, err := zk.Connect(endpoints, 40*time.Second, zk.WithLogger(silent{}))
	check(err)
	return connection
}

func zooKeeperLock(connection *zk.Conn, name string) *zk.Lock {
	// A name inside a directory would cost extra requests.
	return zk.NewLock(connection, name[len("bench"):], zk.WorldACL(zk.PermAll))
}

func onZooKeeper(endpoints []string) use {
	connection := zooKeeperConnection(endpoints)
	return func(name string) error {
		mutex := zooKeeperLock(connection, name)
		if err := mutex.Lock(); err != nil {
			return err
		}
		return mutex.Unlock()
	}
}
