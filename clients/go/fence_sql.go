package plumeria

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"time"
)

// Longest time for resetting a connection after its transaction. Then the connection is closed instead.
const connectionResetTimeout = 5 * time.Second

// SQL adapts a pool of database/sql. The options choose the isolation level, and may be nil.
func SQL(db *sql.DB, dialect Dialect, options *sql.TxOptions) Database[*sql.Tx] {
	return Database[*sql.Tx]{Dialect: dialect, Pool: db, Begin: func(ctx context.Context) (*sql.Tx, Transaction, error) {
		if dialect == MySQL {
			return beginWithoutAutocommit(ctx, db, options)
		}
		tx, err := db.BeginTx(ctx, options)
		return tx, SQLTransaction(tx), err
	}}
}

// SQLTransaction is for the adapter of a library that wraps database/sql.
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
	}
}

// beginWithoutAutocommit lets Close undo the statements that follow an implicit commit of MySQL.
func beginWithoutAutocommit(ctx context.Context, db *sql.DB, options *sql.TxOptions) (*sql.Tx, Transaction, error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, Transaction{}, err
	}
	var tx *sql.Tx
	if _, err = conn.ExecContext(ctx, "SET @plumeria_autocommit = @@autocommit, autocommit = 0"); err == nil {
		tx, err = conn.BeginTx(ctx, options)
	}
	if err != nil {
		discardConnection(conn)
		return nil, Transaction{}, err
	}
	adapted := SQLTransaction(tx)
	adapted.Close = func() {
		defer conn.Close()
		// Turning autocommit on commits. After a cancellation, the rollback runs in another goroutine, maybe later.
		if err := tx.Rollback(); ctx.Err() != nil || err != nil && err != sql.ErrTxDone {
			discardConnection(conn)
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), connectionResetTimeout)
		defer cancel()
		if _, err := conn.ExecContext(ctx, "SET autocommit = @plumeria_autocommit"); err != nil {
			discardConnection(conn)
		}
	}
	return tx, adapted, nil
}

// discardConnection closes the connection instead of returning it to its pool.
func discardConnection(conn *sql.Conn) {
	_ = conn.Raw(func(any) error { return driver.ErrBadConn })
}
