// Package sqlxfence runs fenced transactions with sqlx. It is a module of its own, so that the library does
// not depend on sqlx.
package sqlxfence

import (
	"context"
	"database/sql"

	plumeria "example.org/plumeria/clients/go"
	"github.com/jmoiron/sqlx"
)

// New adapts a database. The options choose the isolation level, and may be nil.
func New(db *sqlx.DB, dialect plumeria.Dialect, options *sql.TxOptions) plumeria.Database[*sqlx.Tx] {
	begin := func(ctx context.Context) (*sqlx.Tx, plumeria.Transaction, error) {
		// Only sqlx can make a transaction that knows the placeholders of its driver.
		tx, err := db.BeginTxx(ctx, options)
		if err != nil {
			return nil, plumeria.Transaction{}, err
		}
		return tx, plumeria.SQLTransaction(tx.Tx), nil
	}
	return plumeria.Database[*sqlx.Tx]{Dialect: dialect, Pool: db.DB, Begin: begin}
}
