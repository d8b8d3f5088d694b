package sqltest

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/gormfence"
	"example.org/plumeria/clients/go/pgxfence"
	"example.org/plumeria/clients/go/plumeriatest"
	"example.org/plumeria/clients/go/sqlxfence"
	"github.com/jackc/pgx/v5"
	"github.com/jmoiron/sqlx"
	"gorm.io/gorm"
)

const selectItems = "SELECT items FROM orders"

func rolledBack(s stage) {
	inRolledBackTest(s, plumeria.SQL(s.db, s.dialect, nil),
		func(tx *sql.Tx, statement string) error { _, err := tx.Exec(statement); return err },
		func(tx *sql.Tx, items *int) error { return tx.QueryRow(selectItems).Scan(items) })
}

func rolledBackWithGORM(s stage) {
	inRolledBackTest(s, gormfence.New(s.gorm(), nil),
		func(tx *gorm.DB, statement string) error { return tx.Exec(statement).Error },
		func(tx *gorm.DB, items *int) error { return tx.Raw(selectItems).Scan(items).Error })
}

func rolledBackWithSqlx(s stage) {
	inRolledBackTest(s, sqlxfence.New(sqlx.NewDb(s.db, ""), s.dialect, nil),
		func(tx *sqlx.Tx, statement string) error { _, err := tx.Exec(statement); return err },
		func(tx *sqlx.Tx, items *int) error { return tx.Get(items, selectItems) })
}

func rolledBackWithPgx(s stage) {
	if s.dialect == plumeria.PostgreSQL {
		inRolledBackTest(s, pgxfence.New(s.pgx(), pgx.TxOptions{}),
			func(tx pgx.Tx, statement string) error { _, err := tx.Exec(s.ctx, statement); return err },
			func(tx pgx.Tx, items *int) error { return tx.QueryRow(s.ctx, selectItems).Scan(items) })
	}
}

func inRolledBackTest[Tx any](outer stage, real plumeria.Database[Tx], exec func(Tx, string) error, read func(Tx, *int) error) {
	outer.Run("test", func(t *testing.T) {
		s := outer
		s.T = t
		database, tx := plumeriatest.RolledBack(t, real)
		add := func(_ context.Context, tx Tx) error { return exec(tx, increment) }
		check(t, read(tx, new(int)))
		check(t, add(s.ctx, tx))

		// A strict client accepts a table that the test has used before.
		strict := s.acquire(s.cluster.Connect(t, plumeria.Config{Strict: true}))
		check(t, database.Fenced(s.ctx, strict, add))
		guard, lose := plumeriatest.FakeGuard(t, strict.Name(), strict.Token()+2)
		check(t, database.Fenced(s.ctx, guard, add))

		if err := database.Fenced(s.ctx, guard, func(ctx context.Context, tx Tx) error {
			check(t, add(ctx, tx))
			s.expect(database.Fenced(ctx, guard, add), plumeria.ErrUnsafeTransaction)
			s.expect(database.Fenced(s.ctx, guard, add), plumeria.ErrUnsafeTransaction)
			return exec(tx, "DELETE FROM missing")
		}); err == nil || errors.Is(err, plumeria.ErrUnsafeTransaction) {
			t.Fatal(err)
		}
		s.expect(database.Fenced(s.ctx, strict, add), plumeria.ErrTokenRegressed)
		lose()
		s.expect(database.Fenced(s.ctx, guard, add), plumeria.ErrLost)
		s.expect(database.Fenced(s.ctx, &plumeria.Guard{}, add), plumeria.ErrInvalid)
		var items int
		if check(t, read(tx, &items)); items != 3 {
			t.Fatalf("the test sees %d items instead of 3", items)
		}
	})
	outer.expectItems(0)
	// The rollback has removed the tokens, too.
	first, _ := plumeriatest.FakeGuard(outer, "orders/42", 1)
	outer.increment(first)
}

func sampleForTests(s stage) {
	if s.dialect != plumeria.PostgreSQL {
		return
	}
	s.Run("test", func(t *testing.T) {
		db := s.db
		orders, tx := plumeriatest.RolledBack(t, plumeria.SQL(db, plumeria.PostgreSQL, nil))
		check(t, orders.Fenced(s.ctx, s.acquire(s.one), func(_ context.Context, tx *sql.Tx) error { return addItem(tx) }))
		if items := s.read(tx); items != 1 {
			t.Fatal(items)
		}
	})
	s.expectItems(0)
}
