// Package sqlxfence runs fenced transactions with sqlx. It is a separate module so that the main library does not
// depend on sqlx.
package sqlxfence

import (
	"context"
	"database/sql"
	"database/sql/driver"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/internal/autocommit"
	"github.com/jmoiron/sqlx"
)

// New adapts an sqlx database for fenced transactions. The options set the isolation level, and may be nil.
func New(db *sqlx.DB, dialect plumeria.Dialect, options *sql.TxOptions) plumeria.Database[*sqlx.Tx] {
	begin := func(ctx context.Context) (*sqlx.Tx, plumeria.Transaction, error) {
		if dialect == plumeria.MySQL {
			return beginWithoutAutocommit(ctx, db, options)
		}
		// Only sqlx can create a transaction that knows its driver's placeholder syntax.
		tx, err := db.BeginTxx(ctx, options)
		if err != nil {
			return nil, plumeria.Transaction{}, err
		}
		return tx, plumeria.SQLTransaction(tx.Tx), nil
	}
	return plumeria.Database[*sqlx.Tx]{Dialect: dialect, Pool: db.DB, Begin: begin}
}

// beginWithoutAutocommit begins a MySQL transaction on a reserved connection, with autocommit off. A deadlock or a DDL
// statement ends the transaction on the server, and later statements would otherwise commit without a fence.
// adapted.Close restores the mode and frees the connection.
func beginWithoutAutocommit(ctx context.Context, db *sqlx.DB, options *sql.TxOptions) (tx *sqlx.Tx, adapted plumeria.Transaction, _ error) {
	conn, err := db.Connx(ctx)
	if err != nil {
		return nil, adapted, err
	}
	// If Off fails, it closes the connection.
	end, err := autocommit.Off(ctx, conn.Conn, func() (_ driver.Tx, err error) {
		tx, err = conn.BeginTxx(ctx, options)
		return tx, err
	})
	if err == nil {
		adapted = plumeria.SQLTransaction(tx.Tx)
		adapted.Close = end
	}
	return tx, adapted, err
}
