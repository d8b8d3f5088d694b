package sqltest

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync"
	"time"

	plumeria "example.org/plumeria/clients/go"
)

func nothing(context.Context, *sql.Tx) error { return nil }

// The next holder's rollback removes its token, so only the second check of the guard can reject the earlier holder.
func laterHolderRollsBack(s stage) {
	calls := []func(context.Context, *plumeria.Guard) error{
		func(ctx context.Context, guard *plumeria.Guard) error { return guard.Fence(ctx, s.begin(), s.dialect) },
		func(ctx context.Context, guard *plumeria.Guard) error {
			return plumeria.SQL(s.db, s.dialect, nil).Fenced(ctx, guard, nothing)
		},
	}
	for _, call := range calls {
		// database/sql holds its pool's mutex during the pause, so this transaction must begin before it and end after it.
		tx := s.begin()
		s.expect(call(pausing{s.ctx, new(sync.Once), func() {
			s.cluster.LoseLocks(s, s.one)
			next := s.acquire(s.other)
			check(s.T, next.Fence(s.ctx, tx, s.dialect))
			check(s.T, next.Release())
			go tx.Rollback()
		}}, s.acquire(s.one)), plumeria.ErrLost)
	}
}

func nestedCall(s stage) {
	database, guard := plumeria.SQL(s.db, s.dialect, nil), s.acquire(s.one)
	var kept context.Context
	s.expect(database.Fenced(s.ctx, guard, func(ctx context.Context, _ *sql.Tx) error {
		kept = ctx
		return database.Fenced(ctx, guard, nothing)
	}), plumeria.ErrUnsafeTransaction)
	check(s.T, database.Fenced(kept, guard, nothing))
}

func secondLock(s stage) {
	first := s.acquire(s.one)
	second, err := s.one.Acquire(s.ctx, "second")
	check(s.T, err)
	expectRejection := func(ctx context.Context) {
		plain, err := s.db.BeginTx(s.ctx, nil)
		check(s.T, err)
		defer plain.Rollback()
		if err = second.Fence(ctx, plain, s.dialect); !strings.Contains(fmt.Sprint(err), ".Fenced(") {
			s.Fatal("the error does not name the fix: ", err)
		}
		s.expect(err, plumeria.ErrUnsafeTransaction)
		s.expect(plain.Commit(), sql.ErrTxDone)
	}
	expectRejection(s.ctx)
	check(s.T, plumeria.SQL(s.db, s.dialect, nil).Fenced(s.ctx, first, func(ctx context.Context, tx *sql.Tx) error {
		// Only the transaction matters, not the context.
		expectRejection(ctx)
		return second.Fence(s.ctx, tx, s.dialect)
	}))
	var written uint64
	check(s.T, s.db.QueryRow("SELECT written FROM plumeria_fences WHERE name = 'second'").Scan(&written))
	if written != second.Token() {
		s.Fatal(written)
	}
}

func claimedGuard(s stage) {
	database, first := plumeria.SQL(s.db, s.dialect, nil), s.acquire(s.one)
	check(s.T, database.Fenced(s.ctx, first, nothing))
	ticket, err := first.Transfer(time.Minute)
	check(s.T, err)
	s.expect(database.Fenced(s.ctx, first, nothing), plumeria.ErrReleased)
	check(s.T, s.other.DoClaim(s.ctx, ticket, func(ctx context.Context, second *plumeria.Guard) error {
		return database.Fenced(ctx, second, nothing)
	}))
}

func panicInTheWork(s stage) {
	s.db.SetMaxOpenConns(1)
	defer s.db.SetMaxOpenConns(0)
	defer func() {
		if value := recover(); value != "thrown" {
			s.Fatal(value)
		}
		s.expectItems(0)
		if s.dialect == plumeria.MySQL {
			s.exec("UPDATE orders SET items = 5", "ROLLBACK")
			s.expectItems(5)
		}
	}()
	check(s.T, plumeria.SQL(s.db, s.dialect, nil).Fenced(s.ctx, s.acquire(s.one), func(_ context.Context, tx *sql.Tx) error {
		check(s.T, addItem(tx))
		panic("thrown")
	}))
}

func oneTable(s stage) {
	database := plumeria.SQL(s.db, s.dialect, nil)
	s.exec("DROP TABLE plumeria_fences")
	check(s.T, database.CreateTable(s.ctx))
	check(s.T, database.CreateTable(s.ctx))
	if s.dialect == plumeria.PostgreSQL {
		s.exec("CREATE SCHEMA other", "ALTER TABLE plumeria_fences SET SCHEMA other")
		defer s.exec("DROP SCHEMA other CASCADE")
		if err := database.CreateTable(s.ctx); !strings.Contains(fmt.Sprint(err), "search_path") {
			s.Fatal(err)
		}
		check(s.T, database.CreateTableIn(s.ctx, "public"))
	}
	s.increment(s.acquire(s.one))
}
