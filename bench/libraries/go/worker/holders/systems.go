package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"time"

	plumeria "example.org/plumeria/clients/go"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

var ctx = context.Background()

// connect creates a client. Only Plumeria has a grace.
func connect(system string, endpoints []string, grace time.Duration) client {
	switch system {
	case "plumeria":
		config := plumeria.Config{
			Endpoints: endpoints, Lease: lease, ConnectTimeout: connectTimeout, Logf: func(string, ...any) {},
		}
		return &plumeriaClient{must(plumeria.Connect(ctx, config)), grace}
	case "etcd":
		config := etcd.Config{Endpoints: endpoints, TLS: etcdTLS(), Logger: zap.NewNop()}
		return &etcdClient{client: must(etcd.New(config))}
	}
	panic("there is no system " + system)
}

type plumeriaClient struct {
	client *plumeria.Client
	grace  time.Duration
}

func (c *plumeriaClient) acquire(name string) (func() bool, error) {
	guard, err := c.client.Acquire(ctx, name, plumeria.OutageGrace(c.grace))
	if err != nil {
		return nil, err
	}
	return func() bool { return guard.Confirm(ctx) == nil }, nil
}

type etcdClient struct {
	client  *etcd.Client
	session *concurrency.Session
}

func (c *etcdClient) acquire(name string) (func() bool, error) {
	if c.session == nil || hasEnded(c.session) {
		session, err := concurrency.NewSession(c.client, concurrency.WithTTL(int(lease.Seconds())))
		if err != nil {
			return nil, err
		}
		c.session = session
	}
	session, mutex := c.session, concurrency.NewMutex(c.session, name)
	if err := mutex.Lock(ctx); err != nil {
		return nil, err
	}
	// The server can remove the key before the client notices the end of its session.
	return func() bool { return !hasEnded(session) && must(c.client.Get(ctx, mutex.Key())).Count == 1 }, nil
}

func hasEnded(session *concurrency.Session) bool {
	select {
	case <-session.Done():
		return true
	default:
		return false
	}
}

func etcdTLS() *tls.Config {
	own := must(tls.LoadX509KeyPair(os.Getenv("LOCK_TLS_CERT"), os.Getenv("LOCK_TLS_KEY")))
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("LOCK_TLS_CA"))))
	return &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: authorities}
}
