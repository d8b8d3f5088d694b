// Package gormfence runs fenced transactions with GORM. It is a separate module so that the main library does not
// depend on GORM.
package gormfence

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"gorm.io/gorm"
)

var dialects = map[string]plumeria.Dialect{
	"postgres": plumeria.PostgreSQL, "mysql": plumeria.MySQL, "sqlite": plumeria.SQLite,
}

// New adapts a GORM database for fenced transactions. The options set the isolation level, and may be nil. As in GORM's
// own transactions, DefaultTransactionTimeout applies unless the context has a deadline.
func New(db *gorm.DB, options *sql.TxOptions) plumeria.Database[*gorm.DB] {
	dialect := dialects[db.Name()]
	connections := db.Statement.ConnPool
	prepared, isPrepared := connections.(*gorm.PreparedStmtDB)
	if isPrepared {
		connections = prepared.ConnPool
	}
	pool, isPool := connections.(*sql.DB)
	begin := func(ctx context.Context) (*gorm.DB, plumeria.Transaction, error) {
		if _, isOpen := connections.(gorm.TxCommitter); isOpen {
			return nil, plumeria.Transaction{}, plumeria.ErrUnsafeTransaction
		} else if !isPool || dialect == 0 {
			return nil, plumeria.Transaction{}, &plumeria.Error{Kind: plumeria.ErrInvalid, Reason: fmt.Sprintf(
				"db must use a *sql.DB for postgres, mysql or sqlite, not a %T for %s", connections, db.Name())}
		}
		tx, adapted, err := beginWithin(ctx, db.DefaultTransactionTimeout, plumeria.SQL(pool, dialect, options))
		if err != nil {
			return nil, adapted, err
		}
		// The session has its own copy of the statement.
		session := db.WithContext(ctx)
		session.Statement.ConnPool = tx
		if isPrepared {
			session.Statement.ConnPool = &gorm.PreparedStmtTX{Tx: tx, PreparedStmtDB: prepared}
		}
		return session, adapted, nil
	}
	return plumeria.Database[*gorm.DB]{Dialect: dialect, Pool: pool, Begin: begin}
}

func beginWithin(ctx context.Context, timeout time.Duration, db plumeria.Database[*sql.Tx]) (*sql.Tx, plumeria.Transaction, error) {
	if _, hasDeadline := ctx.Deadline(); hasDeadline || timeout <= 0 {
		return db.Begin(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	tx, adapted, err := db.Begin(limited)
	if err != nil {
		defer cancel()
	}
	exec := adapted.Exec
	end := adapted.Close
	adapted.Close = func() { end(); cancel() }
	adapted.Exec = func(ctx context.Context, statement string, values ...any) (int64, error) {
		if err := limited.Err(); err != nil {
			return 0, err
		}
		return exec(ctx, statement, values...)
	}
	return tx, adapted, err
}
