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

// connectorOf returns the connector for a system. Only Plumeria has a grace period.
func connectorOf(system string, endpoints []string, grace time.Duration) connector {
	switch system {
	case "plumeria":
		config := plumeria.Config{Endpoints: endpoints, Lease: lease, Logf: func(string, ...any) {}}
		return func(ctx context.Context) (client, error) {
			c, err := plumeria.Connect(ctx, config)
			if err != nil {
				return nil, err
			}
			return &plumeriaClient{c, grace}, nil
		}
	case "etcd":
		config := etcd.Config{Endpoints: endpoints, TLS: etcdTLS(), Logger: zap.NewNop()}
		return func(context.Context) (client, error) {
			// This does not wait for a connection.
			c, err := etcd.New(config)
			if err != nil {
				return nil, err
			}
			return &etcdClient{client: c}, nil
		}
	}
	panic("there is no system " + system)
}

type plumeriaClient struct {
	client *plumeria.Client
	grace  time.Duration
}

func (c *plumeriaClient) acquire(ctx context.Context, name string) (func() bool, error) {
	guard, err := c.client.Acquire(ctx, name, plumeria.OutageGrace(c.grace))
	if err != nil {
		return nil, err
	}
	return func() bool { return guard.Confirm(context.Background()) == nil }, nil
}

func (c *plumeriaClient) close() { c.client.Close() }

type etcdClient struct {
	client  *etcd.Client
	session *concurrency.Session
}

func (c *etcdClient) acquire(ctx context.Context, name string) (func() bool, error) {
	if c.session == nil || hasEnded(c.session) {
		// Cancelling a session's context would also stop its renewals, so the lease is granted separately.
		granted, err := c.client.Grant(ctx, int64(lease.Seconds()))
		if err != nil {
			return nil, err
		}
		session, err := concurrency.NewSession(c.client, concurrency.WithLease(granted.ID), concurrency.WithTTL(int(granted.TTL)))
		if err != nil {
			return nil, err
		}
		c.session = session
	}
	session, mutex := c.session, concurrency.NewMutex(c.session, name)
	if err := mutex.Lock(ctx); err != nil {
		return nil, err
	}
	// The server can remove the key before the client notices that its session has ended.
	return func() bool {
		return !hasEnded(session) && must(c.client.Get(context.Background(), mutex.Key())).Count == 1
	}, nil
}

func (c *etcdClient) close() {
	if c.session != nil {
		c.session.Close()
	}
	c.client.Close()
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
