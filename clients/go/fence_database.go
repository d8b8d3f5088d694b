package plumeria

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"sync"

	"example.org/plumeria/clients/go/internal/testhook"
)

// Database runs fenced transactions of type Tx. Create one with [SQL], or with the pgxfence, gormfence or sqlxfence
// module. Its fields are only for driver adapters.
type Database[Tx any] struct {
	Dialect Dialect
	// Pool is a pointer that identifies the pool or connection, so that nested calls can be detected.
	Pool any
	// Begin starts the outermost transaction. If one is already open, it returns [ErrUnsafeTransaction] unwrapped.
	Begin func(context.Context) (Tx, Transaction, error)
}

// Transaction holds the operations that a driver adapter provides to [Database].
type Transaction struct {
	// Exec runs a statement and returns the number of affected rows. If the adapter's own timeout has aborted the
	// transaction, the error is [context.DeadlineExceeded].
	Exec func(ctx context.Context, statement string, values ...any) (int64, error)
	// Query runs a statement and scans the single row it returns.
	Query func(ctx context.Context, statement string, values []any, into ...any) error
	// Commit commits the transaction.
	Commit func(context.Context) error
	// Close rolls back the transaction if it is still open, and frees the connection. It is called exactly once. It
	// waits for statements in progress, and Tx must reject all later ones, as a [sql.Tx] does.
	Close func()
	// ErrDone is the driver's error for a statement after a commit or rollback.
	ErrDone error

	// Nil unless this comes from SQLTransaction.
	sql *sql.Tx
}

// fencedTransactions is the set of *sql.Tx values in which Fenced is running work. Only these accept an additional
// fence, because any other transaction could commit after the lock is released.
var fencedTransactions sync.Map

func init() { testhook.CountAsFenced = func(tx *sql.Tx) { fencedTransactions.Store(tx, nil) } }

// Fenceable is a [*Guard], a [*Permit] or a [*Revocation].
type Fenceable interface{ fencedHold() *hold }

func (h *hold) fencedHold() *hold       { return h }
func (r *Revocation) fencedHold() *hold { return r.hold }

// Fenced runs work in a new transaction, after which the database rejects all earlier holders of the lock. It commits
// if work returns nil, even if work only read, and rolls back after an error or a panic. Do not use values read by a
// failed transaction. Only statements run on tx are fenced. To fence an additional lock or permit with database/sql,
// call its Fence method at the start of work.
//
// The error comes from work, the database, or [Guard.Fence]. It matches [ErrUnsafeTransaction] if the call is nested in
// another transaction, or if work ends the transaction. Work runs at most once.
//
// If the guard is suspended (see [OutageGrace]), Fenced waits outside any transaction. A suspension while work is
// running does not prevent the commit, because the fence protects it.
func (d Database[Tx]) Fenced(ctx context.Context, held Fenceable, work func(ctx context.Context, tx Tx) error) error {
	h := held.fencedHold()
	for conflicts := 0; ; {
		hasBegun := false
		err := d.attempt(ctx, h, func(ctx context.Context, tx Tx) error {
			hasBegun = true
			if h.grace > 0 {
				h.countTransaction(1)
				defer h.countTransaction(-1)
			}
			return work(ctx, tx)
		})
		if hasBegun {
			// The work must not run twice.
			return err
		}

		if isConflict(err) && conflicts+1 < fenceAttemptsMax {
			conflicts++
			continue
		}
		if !errors.Is(err, errSuspended) {
			return err
		}
		// No transaction is open at this point, so waiting does not keep a fence row locked.
		if err := h.confirm(ctx, false); err != nil {
			return err
		}
	}
}

// attempt runs work only if the hold is valid both before and after the fence's statements.
func (d Database[Tx]) attempt(ctx context.Context, h *hold, work func(context.Context, Tx) error) error {
	presentations, err := h.presentedRows()
	if err != nil {
		return err
	}
	return d.transact(ctx, h.name, func(ctx context.Context, handle Tx, tx Transaction) error {
		tag, err := h.passFences(ctx, tx, d.Dialect, presentations)
		if err == nil && d.Dialect != PostgreSQL {
			// The tag later reveals whether work has ended the transaction. PostgreSQL uses the transaction ID as the tag, and
			// the other databases use this savepoint.
			_, err = tx.Exec(ctx, setSavepoint)
		}
		if err != nil {
			return withMissingTableHint(err)
		}
		plain, isPlain := any(handle).(*sql.Tx)
		if !isPlain {
			plain = tx.sql
		}
		if plain != nil {
			fencedTransactions.Store(plain, nil)
			defer fencedTransactions.Delete(plain)
		}
		// In PostgreSQL, the check counts table locks, which a test's enclosing transaction may already hold.
		_, isOfTest := d.Pool.(testhook.Savepoints)
		if (!isOfTest || d.Dialect != PostgreSQL) && h.examinesNextTransaction(d.Dialect) {
			return h.runAndCheckActivity(ctx, tx, d.Dialect, tag, func() error { return work(ctx, handle) })
		} else if err := work(ctx, handle); err != nil {
			return err
		}
		return d.Dialect.checkTag(ctx, tx, tag)
	})
}

func (h *hold) countTransaction(change int32) {
	h.session.mu.Lock()
	defer h.session.mu.Unlock()
	h.transactions += change
}

// CreateTable creates the plumeria_fences table unless it is already visible. The libraries for all languages share
// this table. In PostgreSQL, it fails if the table exists only in a schema outside the search path.
func (d Database[Tx]) CreateTable(ctx context.Context) error {
	return d.transact(ctx, "", func(ctx context.Context, _ Tx, tx Transaction) error {
		create := d.Dialect.FenceTable()
		switch d.Dialect {
		case PostgreSQL:
			create = postgresqlCreate
		case MySQL:
			var found int
			if err := tx.Query(ctx, mysqlFind, nil, &found); err != nil || found > 0 {
				return err
			}
		}
		_, err := tx.Exec(ctx, create)
		return err
	})
}

// CreateTableIn creates an additional fence table in PostgreSQL, for a tenant with its own schema and data.
func (d Database[Tx]) CreateTableIn(ctx context.Context, schema string) error {
	if d.Dialect != PostgreSQL {
		return invalid("CreateTableIn requires PostgreSQL; call CreateTable instead")
	} else if strings.ContainsAny(schema, `"'\$`) {
		return invalid("the schema name must not contain quotes, backslashes or $, but is %q", schema)
	}
	// IF NOT EXISTS alone requires the CREATE privilege, and fails if two workers race.
	const createIfAbsent = "DO $$ BEGIN IF to_regclass('{schema}.plumeria_fences') IS NOT NULL THEN RETURN; END IF; " +
		postgresqlCreateInSchema +
		"; EXCEPTION WHEN unique_violation OR duplicate_table OR duplicate_object THEN NULL; END $$"
	return d.transact(ctx, "", func(ctx context.Context, _ Tx, tx Transaction) error {
		_, err := tx.Exec(ctx, strings.ReplaceAll(createIfAbsent, "{schema}", `"`+schema+`"`))
		return err
	})
}

// poolTxKey is a context key that marks a transaction on this pool. A nested transaction could wait forever for a row
// that its caller has locked.
type poolTxKey struct{ pool any }

// anyTxKey is like poolTxKey, but marks the innermost transaction on any pool.
type anyTxKey struct{}

// hasOpenTx reports whether ctx belongs to a transaction that is still open. A goroutine may keep ctx after the
// transaction has ended.
func hasOpenTx(ctx context.Context, key any) bool {
	lifetime, ok := ctx.Value(key).(context.Context)
	return ok && lifetime.Err() == nil
}

// transact runs body in a new outermost transaction, and commits if body returns nil. Errors caused by misusing the
// transaction are reported as [ErrUnsafeTransaction] for the named lock.
func (d Database[Tx]) transact(ctx context.Context, name string, body func(context.Context, Tx, Transaction) error) error {
	unsafe := func(reason string, cause error) error {
		return &Error{Name: name, Kind: ErrUnsafeTransaction, Reason: reason, inner: cause}
	}
	if hasOpenTx(ctx, poolTxKey{d.Pool}) {
		return unsafe(transactionEnclosed, nil)
	}
	handle, tx, err := d.Begin(ctx)
	if err == ErrUnsafeTransaction {
		return unsafe(transactionEnclosed, nil)
	} else if err != nil {
		return err
	}
	defer tx.Close()

	// These values let nested calls detect the transaction through hasOpenTx.
	lifetime, end := context.WithCancel(context.Background())
	defer end()
	inner := context.WithValue(context.WithValue(ctx, poolTxKey{d.Pool}, lifetime), anyTxKey{}, lifetime)
	if err = body(inner, handle, tx); err == nil {
		err = tx.Commit(ctx)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, tx.ErrDone) && ctx.Err() != nil:
		// database/sql rolls back automatically when the context is done.
		return ctx.Err()
	case errors.Is(err, tx.ErrDone) || err == errTagGone:
		// One more statement shows whether it was the adapter's timeout, not the application, that ended the transaction.
		if _, cause := tx.Exec(ctx, "SELECT 1"); cause == context.DeadlineExceeded {
			return &Error{Name: name, Kind: cause, inner: err,
				Reason: "the transaction timed out; increase its timeout, or move slow work out of it"}
		}
		return unsafe(transactionEnded, err)
	case sqlState(err) == inFailedTransaction:
		return unsafe(transactionAborted, err)
	}
	return err
}

// checkTag returns errTagGone unless tx is still the transaction that passed the fence.
func (d Dialect) checkTag(ctx context.Context, tx Transaction, tag string) error {
	if d == PostgreSQL {
		var current sql.NullString
		err := tx.Query(ctx, postgresqlCheck, nil, &current)
		if err == nil && current.String != tag {
			return errTagGone
		}
		return err
	}
	// The drivers have no common type for error codes, but both databases mention a missing savepoint by name.
	_, err := tx.Exec(ctx, releaseSavepoint)
	if err != nil && strings.Contains(err.Error(), "plumeria_fenced") {
		return errTagGone
	}
	return err
}

var errTagGone = errors.New("the fenced transaction is no longer open")

const (
	inFailedTransaction = "25P02"

	transactionEnclosed = "the fenced transaction must be the outermost one, but a transaction is already open " +
		"and could commit after the lock is released; commit or roll back the open transaction first, " +
		"or use plumeriatest.RolledBack in a test"
	transactionUnfenced = "Fence cannot protect a transaction that you started yourself; " +
		"use plumeria.SQL(db, dialect, nil).Fenced(ctx, guard, work) instead of Begin, Fence and Commit"
	transactionEnded = "the transaction was committed or rolled back inside the callback, so later statements " +
		"were not fenced and may have been committed; remove the commit or rollback, and do not ignore database " +
		"errors (in MySQL, DDL statements also commit)"
	transactionAborted = "a statement failed inside the fenced transaction, so nothing was committed; " +
		"let the error propagate, or wrap the statement in a savepoint"
)
