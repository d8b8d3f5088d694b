// Package testhook gives plumeriatest and other modules' tests access to client internals without making them public.
package testhook

import (
	"context"
	"database/sql"
)

// LoseSession makes a *plumeria.Client lose its session. It is set by package plumeria.
var LoseSession func(ctx context.Context, client any) error

// EndLease expires a *plumeria.Client's lease on the client side. The client must have a session.
var EndLease func(client any)

// CountAsFenced makes Fence accept a plain transaction, so that a test can interleave the steps of several holders.
var CountAsFenced func(*sql.Tx)

// Credentials makes a client ignore the environment variables, for a test cluster that does not use TLS.
const Credentials = "test-cluster"

// AnyToken creates a fake guard that every fence accepts.
const AnyToken = 1<<64 - 1

// FakeGuard returns a *plumeria.Guard without a server, and a function that makes it lose its lock.
var FakeGuard func(name string, token uint64) (guard any, lose func(), err error)

// Savepoints is the Pool of a plumeria.Database whose transactions are savepoints within a test's transaction.
type Savepoints struct{ Pool any }
