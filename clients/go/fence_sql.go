package plumeria

import (
	"context"
	"database/sql"
	"database/sql/driver"

	"example.org/plumeria/clients/go/internal/autocommit"
)

// SQL adapts a database/sql pool for fenced transactions. The options set the isolation level, and may be nil.
//
// If the work fails during a statement, the rollback waits for it while the lock is still held, so give statements a
// context that the work cancels in a defer.
//
// PostgreSQL errors are identified by their SQLState method. With a driver that lacks it, such as uptrace's pgdriver,
// stale tokens are still rejected, but a conflict in the fence's own statements is not retried.
func SQL(db *sql.DB, dialect Dialect, options *sql.TxOptions) Database[*sql.Tx] {
	return Database[*sql.Tx]{Dialect: dialect, Pool: db, Begin: func(ctx context.Context) (*sql.Tx, Transaction, error) {
		if dialect == MySQL {
			return beginWithoutAutocommit(ctx, db, options)
		}
		tx, err := db.BeginTx(ctx, options)
		return tx, SQLTransaction(tx), err
	}}
}

// SQLTransaction converts tx to a Transaction. Use it to write an adapter for a library that wraps database/sql.
func SQLTransaction(tx *sql.Tx) Transaction {
	return Transaction{
		Exec: func(ctx context.Context, statement string, values ...any) (int64, error) {
			result, err := tx.ExecContext(ctx, statement, values...)
			if err != nil {
				return 0, err
			}
			return result.RowsAffected()
		},
		Query: func(ctx context.Context, statement string, values []any, into ...any) error {
			return tx.QueryRowContext(ctx, statement, values...).Scan(into...)
		},
		Commit:  func(context.Context) error { return tx.Commit() },
		Close:   func() { _ = tx.Rollback() },
		ErrDone: sql.ErrTxDone,
		sql:     tx,
	}
}

func beginWithoutAutocommit(ctx context.Context, db *sql.DB, options *sql.TxOptions) (tx *sql.Tx, _ Transaction, _ error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, Transaction{}, err
	}
	end, err := autocommit.Off(ctx, conn, func() (_ driver.Tx, err error) {
		tx, err = conn.BeginTx(ctx, options)
		return tx, err
	})
	adapted := SQLTransaction(tx)
	adapted.Close = end
	return tx, adapted, err
}
