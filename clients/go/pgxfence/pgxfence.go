// Package pgxfence runs fenced transactions with pgx. It is a separate module so that the main library does not depend
// on pgx.
package pgxfence

import (
	"context"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Timeout for a rollback, after which pgx closes the connection.
const rollbackTimeout = 5 * time.Second

// How long a rollback waits for running calls, before and after cancelling them. Cancelling requires a new connection.
const cancelDelay, closeDelay = 100 * time.Millisecond, time.Second

// DB is a *pgxpool.Pool, a *pgxpool.Conn or a *pgx.Conn.
type DB interface {
	BeginTx(context.Context, pgx.TxOptions) (pgx.Tx, error)
}

// New adapts a pool or connection for fenced transactions. The options set the isolation level.
//
// If the work fails during a statement, the statement is cancelled, and the connection is closed if it is still busy
// after 1 to 2 s, as with an open cursor or COPY. A guard's Fence method requires a *sql.Tx, so to fence several locks,
// acquire them as one set.
func New(db DB, options pgx.TxOptions) plumeria.Database[pgx.Tx] {
	begin := func(ctx context.Context) (pgx.Tx, plumeria.Transaction, error) {
		if hasTransaction(db) {
			return nil, plumeria.Transaction{}, plumeria.ErrUnsafeTransaction
		}
		tx, err := db.BeginTx(ctx, options)
		if err != nil {
			return nil, plumeria.Transaction{}, err
		}
		gated := &gatedTx{Tx: tx, gate: &gate{conn: tx.Conn().PgConn()}}
		return gated, adapt(gated), nil
	}
	return plumeria.Database[pgx.Tx]{Dialect: plumeria.PostgreSQL, Pool: db, Begin: begin}
}

func hasTransaction(db DB) bool {
	switch db := db.(type) {
	case interface{ PgConn() *pgconn.PgConn }:
		return !db.PgConn().IsClosed() && db.PgConn().TxStatus() != 'I'
	case interface{ Conn() *pgx.Conn }:
		return hasTransaction(db.Conn())
	}
	// A pool closes any connection that is returned with an open transaction.
	return false
}

func adapt(tx *gatedTx) plumeria.Transaction {
	return plumeria.Transaction{
		Exec: func(ctx context.Context, statement string, values ...any) (int64, error) {
			tx.gate.Lock()
			defer tx.gate.Unlock()
			tag, err := tx.Tx.Exec(ctx, statement, values...)
			return tag.RowsAffected(), err
		},
		Query: func(ctx context.Context, statement string, values []any, into ...any) error {
			tx.gate.Lock()
			defer tx.gate.Unlock()
			return tx.Tx.QueryRow(ctx, statement, values...).Scan(into...)
		},
		Commit: func(ctx context.Context) error {
			tx.gate.Lock()
			defer tx.gate.Unlock()
			if tx.gate.isOver.Swap(true) {
				return pgx.ErrTxClosed
			}
			return tx.Tx.Commit(ctx)
		},
		Close:   func() { _ = tx.Rollback(context.Background()) },
		ErrDone: pgx.ErrTxClosed,
	}
}
