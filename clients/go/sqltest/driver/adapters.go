package main

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"strings"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/gormfence"
	"example.org/plumeria/clients/go/pgxfence"
	"example.org/plumeria/clients/go/sqlxfence"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jmoiron/sqlx"
	_ "github.com/lib/pq"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

const (
	readBalance  = "SELECT balance FROM accounts WHERE id = 7"
	writeBalance = "UPDATE accounts SET balance = %s WHERE id = 7"
)

var levels = map[string]*sql.TxOptions{
	"read uncommitted": {Isolation: sql.LevelReadUncommitted},
	"read committed":   {Isolation: sql.LevelReadCommitted},
	"repeatable read":  {Isolation: sql.LevelRepeatableRead},
	"serializable":     {Isolation: sql.LevelSerializable},
}

// connect opens the database with the given adapter, and also returns a function that closes it.
func connect(adapter string) (handle, func()) {
	address := must(url.Parse(os.Getenv("DATABASE_URL")))
	canPrepare := os.Getenv("PGBOUNCER") == ""
	dialect, driver, open, source := plumeria.PostgreSQL, "pgx", postgres.Open, address.String()+"?sslmode=disable"
	switch {
	case address.Scheme == "mysql":
		dialect, driver, open = plumeria.MySQL, "mysql", mysql.Open
		source = fmt.Sprintf("%s@tcp(%s)%s", address.User, address.Host, address.Path)
	case address.Scheme == "sqlite":
		dialect, driver, open, source = plumeria.SQLite, "sqlite3", sqlite.Open, address.Path+"?_busy_timeout=60000"
	case !canPrepare:
		source += "&default_query_exec_mode=exec"
	}
	switch adapter {
	case "pgx":
		conn := must(pgx.Connect(ctx, source))
		return pgxHandle{conn, conn}, func() { conn.Close(ctx) }
	case "pgxpool":
		pool := must(pgxpool.New(ctx, source))
		return pgxHandle{pool, pool}, pool.Close
	case "pq":
		driver, source = "postgres", address.String()+"?sslmode=disable&binary_parameters=yes"
	case "sqlx":
		db := must(sqlx.Open(driver, source))
		return sqlxHandle{sqlHandle{db, dialect}}, func() { db.Close() }
	case "gorm":
		db := must(gorm.Open(open(source), &gorm.Config{PrepareStmt: canPrepare, Logger: logger.Discard}))
		return gormHandle{db}, func() { must(db.DB()).Close() }
	}
	db := must(sql.Open(driver, source))
	return sqlHandle{db, dialect}, func() { db.Close() }
}

type sqlHandle struct {
	db interface {
		Exec(string, ...any) (sql.Result, error)
		Query(string, ...any) (*sql.Rows, error)
	}
	dialect plumeria.Dialect
}

func (h sqlHandle) query(statement string) (rows, error) { return h.db.Query(statement) }

func (h sqlHandle) transact(body func(handle) error) error {
	tx := must(h.db.(interface{ Begin() (*sql.Tx, error) }).Begin())
	defer tx.Rollback()
	if err := body(sqlHandle{tx, h.dialect}); err != nil {
		return err
	}
	return tx.Commit()
}

func (h sqlHandle) write(balance string) error { return h.exec(fmt.Sprintf(writeBalance, balance)) }

func (h sqlHandle) exec(statement string) error {
	_, err := h.db.Exec(statement)
	return err
}

func (h sqlHandle) finish(commits bool) error {
	if commits {
		return h.db.(driver.Tx).Commit()
	}
	return h.db.(driver.Tx).Rollback()
}

func (h sqlHandle) enclose() (handle, error) { return h, errors.ErrUnsupported }

func (h sqlHandle) database(level string) database {
	return adapted[*sql.Tx]{
		plumeria.SQL(h.db.(*sql.DB), h.dialect, levels[level]),
		func(tx *sql.Tx) handle { return sqlHandle{tx, h.dialect} },
	}
}

func (h sqlHandle) fence() error { return guard.Fence(ctx, h.db.(*sql.Tx), h.dialect) }

type sqlxHandle struct{ sqlHandle }

func (h sqlxHandle) write(balance string) error {
	values := map[string]any{"balance": must(strconv.Atoi(balance))}
	_, err := sqlx.NamedExec(h.db.(sqlx.Ext), fmt.Sprintf(writeBalance, ":balance"), values)
	return err
}

func (h sqlxHandle) enclose() (handle, error) { return h, errors.ErrUnsupported }

func (h sqlxHandle) database(level string) database {
	return adapted[*sqlx.Tx]{
		sqlxfence.New(h.db.(*sqlx.DB), h.dialect, levels[level]),
		func(tx *sqlx.Tx) handle { return sqlxHandle{sqlHandle{tx, h.dialect}} },
	}
}

func (h sqlxHandle) fence() error { return guard.Fence(ctx, h.db.(*sqlx.Tx).Tx, h.dialect) }

type pgxHandle struct {
	root pgxfence.DB
	db   interface {
		Exec(context.Context, string, ...any) (pgconn.CommandTag, error)
		Query(context.Context, string, ...any) (pgx.Rows, error)
		Begin(context.Context) (pgx.Tx, error)
	}
}

func (h pgxHandle) query(statement string) (rows, error) { return h.db.Query(ctx, statement) }

func (h pgxHandle) transact(body func(handle) error) error {
	return pgx.BeginFunc(ctx, h.db, func(tx pgx.Tx) error { return body(pgxHandle{h.root, tx}) })
}

func (h pgxHandle) write(balance string) error { return h.exec(fmt.Sprintf(writeBalance, balance)) }

func (h pgxHandle) exec(statement string) error {
	_, err := h.db.Exec(ctx, statement)
	return err
}

func (h pgxHandle) finish(commits bool) error {
	if commits {
		return h.db.(pgx.Tx).Commit(ctx)
	}
	return h.db.(pgx.Tx).Rollback(ctx)
}

func (h pgxHandle) enclose() (handle, error) {
	tx := must(h.root.BeginTx(ctx, pgx.TxOptions{}))
	return pgxHandle{tx.Conn(), tx}, nil
}

func (h pgxHandle) database(level string) database {
	return adapted[pgx.Tx]{
		pgxfence.New(h.root, pgx.TxOptions{IsoLevel: pgx.TxIsoLevel(level)}),
		func(tx pgx.Tx) handle { return pgxHandle{h.root, tx} },
	}
}

// Guard.Fence requires a database/sql transaction.
func (h pgxHandle) fence() error { return errors.ErrUnsupported }

type gormHandle struct{ db *gorm.DB }

type account struct{ ID, Balance int64 }

func (h gormHandle) query(statement string) (rows, error) { return h.db.Raw(statement).Rows() }

func (h gormHandle) transact(body func(handle) error) error {
	return h.db.Transaction(func(tx *gorm.DB) error { return body(gormHandle{tx}) })
}

func (h gormHandle) write(balance string) error {
	return h.db.Model(&account{ID: 7}).Update("balance", must(strconv.Atoi(balance))).Error
}

func (h gormHandle) exec(statement string) error {
	// Exec would prepare these statements, which MySQL does not allow.
	if name, ok := strings.CutPrefix(statement, "SAVEPOINT "); ok {
		return h.db.SavePoint(name).Error
	}
	if name, ok := strings.CutPrefix(statement, "ROLLBACK TO SAVEPOINT "); ok {
		return h.db.RollbackTo(name).Error
	}
	return h.db.Exec(statement).Error
}

func (h gormHandle) finish(commits bool) error {
	if commits {
		return h.db.Commit().Error
	}
	return h.db.Rollback().Error
}

func (h gormHandle) enclose() (handle, error) {
	tx := h.db.Begin()
	return gormHandle{tx}, tx.Error
}

func (h gormHandle) database(level string) database {
	return adapted[*gorm.DB]{
		gormfence.New(h.db, levels[level]),
		func(tx *gorm.DB) handle { return gormHandle{tx} },
	}
}

func (h gormHandle) fence() error {
	tx := h.db.Statement.ConnPool
	if prepared, ok := tx.(*gorm.PreparedStmtTX); ok {
		tx = prepared.Tx
	}
	return guard.Fence(ctx, tx.(*sql.Tx), gormfence.New(h.db, nil).Dialect)
}
