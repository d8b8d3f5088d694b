// Package autocommit keeps MySQL's autocommit mode off during a transaction. A deadlock or a DDL statement ends the
// transaction on the server, and later statements would otherwise commit without a fence.
package autocommit

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"time"
)

// Timeout for resetting a connection after its transaction. If it expires, the connection is closed instead.
const resetTimeout = 5 * time.Second

// Off disables autocommit and calls begin. The returned function rolls back, restores the mode, and frees the
// connection.
func Off(ctx context.Context, conn *sql.Conn, begin func() (driver.Tx, error)) (end func(), err error) {
	// ErrBadConn makes the pool close the connection instead of reusing it.
	discard := func() { _ = conn.Raw(func(any) error { return driver.ErrBadConn }) }
	var tx driver.Tx
	if _, err = conn.ExecContext(ctx, "SET @plumeria_autocommit = @@autocommit, autocommit = 0"); err == nil {
		tx, err = begin()
	}
	if err != nil {
		discard()
		return nil, err
	}
	return func() {
		defer conn.Close()
		// Enabling autocommit commits any open transaction. After a cancellation, the rollback runs on another goroutine, and
		// may not have happened yet.
		if err := tx.Rollback(); ctx.Err() != nil || err != nil && err != sql.ErrTxDone {
			discard()
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), resetTimeout)
		defer cancel()
		if _, err := conn.ExecContext(ctx, "SET autocommit = @plumeria_autocommit"); err != nil {
			discard()
		}
	}, nil
}
