package main

import (
	"context"
	"log"
	"testing"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/plumeriatest"
)

// database is a plumeria.Database with its transaction type erased.
type database interface {
	CreateTable(context.Context) error
	CreateTableIn(ctx context.Context, schema string) error
	// fenced runs the following input lines in a fenced transaction.
	fenced(held plumeria.Fenceable) error
	rolledBack() handle
}

type adapted[Tx any] struct {
	plumeria.Database[Tx]
	handleOf func(Tx) handle
}

func (a adapted[Tx]) fenced(held plumeria.Fenceable) error {
	return a.Fenced(ctx, held, func(_ context.Context, tx Tx) error { return runBody(a.handleOf(tx)) })
}

func (a adapted[Tx]) rolledBack() handle {
	t := &test{}
	inner, tx := plumeriatest.RolledBack(t, a.Database)
	return testHandle{a.handleOf(tx), adapted[Tx]{inner, a.handleOf}, t}
}

// testHandle is a test's enclosing transaction.
type testHandle struct {
	handle
	inner database
	t     *test
}

func (h testHandle) database(string) database { return h.inner }

func (h testHandle) finish(bool) error {
	h.t.cleanup()
	return nil
}

// test implements the methods that plumeriatest.RolledBack calls.
type test struct {
	testing.TB
	cleanup func()
}

func (t *test) Helper()                {}
func (t *test) Fatal(values ...any)    { log.Fatal(values...) }
func (t *test) Cleanup(cleanup func()) { t.cleanup = cleanup }
