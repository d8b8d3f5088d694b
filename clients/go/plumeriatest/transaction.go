package plumeriatest

import (
	"context"
	"sync/atomic"
	"testing"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/internal/testhook"
)

// RolledBack begins a transaction that is rolled back when the test finishes. It returns a database for the code under
// test, and the transaction for the test's own statements. It works with every adapter.
//
// On that database, Fenced runs its callback in a savepoint: the fence checks the token, an error undoes the callback's
// changes, and nothing is committed. A call that starts while another is running fails with
// [plumeria.ErrUnsafeTransaction]. The callback receives the test's own transaction, so committing or rolling back ends
// that transaction, as does a failed [plumeria.Guard.Fence].
//
// In PostgreSQL, [plumeria.Config.Strict] does not check these callbacks. In MySQL, create all tables before calling
// RolledBack, because DDL statements commit implicitly.
func RolledBack[Tx any](t testing.TB, database plumeria.Database[Tx]) (plumeria.Database[Tx], Tx) {
	t.Helper()
	handle, outer, err := database.Begin(context.Background())
	if err != nil {
		t.Fatal("plumeriatest: cannot begin the test's transaction: ", err)
	}
	t.Cleanup(outer.Close)
	var isOpen atomic.Bool
	database.Pool = testhook.Savepoints{Pool: database.Pool}
	database.Begin = func(ctx context.Context) (Tx, plumeria.Transaction, error) {
		if isOpen.Swap(true) {
			return handle, plumeria.Transaction{}, plumeria.ErrUnsafeTransaction
		}
		inner, err := savepoint(ctx, outer, func() { isOpen.Store(false) })
		return handle, inner, err
	}
	return database, handle
}

// savepoint begins a savepoint, and calls onEnd when it is closed or fails to begin.
func savepoint(ctx context.Context, outer plumeria.Transaction, onEnd func()) (plumeria.Transaction, error) {
	const name = "SAVEPOINT plumeria_test"
	if _, err := outer.Exec(ctx, name); err != nil {
		onEnd()
		return plumeria.Transaction{}, err
	}
	inner := outer
	isReleased := false
	inner.Commit = func(ctx context.Context) error {
		_, err := outer.Exec(ctx, "RELEASE "+name)
		isReleased = err == nil
		return err
	}
	inner.Close = func() {
		defer onEnd()
		if !isReleased {
			// These fail only if the test's transaction has ended, which the test's next statement will report.
			_, _ = outer.Exec(context.Background(), "ROLLBACK TO "+name)
			_ = inner.Commit(context.Background())
		}
	}
	return inner, nil
}
