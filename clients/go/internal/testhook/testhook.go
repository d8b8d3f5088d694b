// Package testhook gives plumeriatest and the tests of other modules access to a client, without a public function for it.
package testhook

import (
	"context"
	"database/sql"
)

// LoseSession makes a *plumeria.Client lose its session. The package plumeria sets it.
var LoseSession func(ctx context.Context, client any) error

// EndLease makes the lease of a *plumeria.Client run out on its side. The client must have a session.
var EndLease func(client any)

// CountAsFenced makes Fence accept a plain transaction, so that a test can interleave the steps of several holders.
var CountAsFenced func(*sql.Tx)

// Credentials replace all variables for a client of a test cluster, which has no TLS.
const Credentials = "test-cluster"

// AnyToken makes a fake guard that each fence accepts.
const AnyToken = 1<<64 - 1

// FakeGuard returns a *plumeria.Guard without a server, and a function that makes it lose its lock.
var FakeGuard func(name string, token uint64) (guard any, lose func(), err error)

// Savepoints is the Pool of a plumeria.Database whose transactions are savepoints in the transaction of a test.
type Savepoints struct{ Pool any }
