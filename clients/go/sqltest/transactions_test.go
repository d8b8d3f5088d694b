package sqltest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/gormfence"
	"example.org/plumeria/clients/go/pgxfence"
	"example.org/plumeria/clients/go/plumeriatest"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"gorm.io/gorm"
)

func add(_ context.Context, tx *sql.Tx) error { return addItem(tx) }

func lateStatements(s stage) {
	if s.dialect != plumeria.PostgreSQL {
		return
	}
	pool, err := pgxpool.New(s.ctx, s.pgx().Config().ConnString())
	check(s.T, err)
	defer pool.Close()
	database := pgxfence.New(pool, pgx.TxOptions{})
	exec := func(tx pgx.Tx) error { _, err := tx.Exec(s.ctx, increment); return err }
	for _, write := range []func(pgx.Tx) error{
		exec,
		func(tx pgx.Tx) error { return pgx.BeginFunc(s.ctx, tx, exec) },
		func(tx pgx.Tx) error { return tx.QueryRow(s.ctx, increment+" RETURNING items").Scan(new(int)) },
		func(tx pgx.Tx) error {
			rows, _ := tx.Query(s.ctx, increment+" RETURNING items")
			_, err := pgx.CollectRows(rows, pgx.RowTo[int])
			return err
		},
		func(tx pgx.Tx) error {
			var batch pgx.Batch
			batch.Queue(increment)
			return tx.SendBatch(s.ctx, &batch).Close()
		},
	} {
		writeAfterTxEnds(s, database, write)
		guard := s.acquire(s.one)
		s.expect(database.Fenced(s.ctx, guard, func(ctx context.Context, tx pgx.Tx) error {
			check(s.T, write(tx))
			_, err := tx.Exec(ctx, "ROLLBACK")
			check(s.T, err)
			return write(tx)
		}), plumeria.ErrUnsafeTransaction)
		check(s.T, guard.Release())
		s.expectItems(0)
	}
}

// writeAfterTxEnds fails fenced transactions while a goroutine keeps writing to them until its writes are rejected.
func writeAfterTxEnds[Tx any](s stage, database plumeria.Database[Tx], write func(Tx) error) {
	guard, thrown := s.acquire(s.one), errors.New("thrown")
	defer guard.Release()
	for range 10 {
		var writer sync.WaitGroup
		s.expect(database.Fenced(s.ctx, guard, func(ctx context.Context, tx Tx) error {
			check(s.T, write(tx))
			began := make(chan struct{})
			writer.Go(func() {
				for close(began); write(tx) == nil && ctx.Err() == nil; {
				}
			})
			<-began
			return thrown
		}), thrown)
		writer.Wait()
	}
	s.expectItems(0)
}

func timeoutOfGORM(s stage) {
	db, guard := s.gorm(), s.acquire(s.one)
	db.DefaultTransactionTimeout = 100 * time.Millisecond
	hasBegun := false
	slow := func(_ context.Context, tx *gorm.DB) error {
		hasBegun = true
		time.Sleep(2 * db.DefaultTransactionTimeout)
		return tx.Exec(increment).Error
	}
	var err error
	// On a slow host, the timeout can expire before the callback starts.
	for ; !hasBegun && s.ctx.Err() == nil; db.DefaultTransactionTimeout += 10 * time.Millisecond {
		err = gormfence.New(db, nil).Fenced(context.Background(), guard, slow)
	}
	s.expect(err, context.DeadlineExceeded)
	s.expectItems(0)
	// As in GORM, the context's deadline overrides the default timeout.
	check(s.T, gormfence.New(db, nil).Fenced(s.ctx, guard, slow))
	s.expectItems(1)
}

func transferInsideTheTransaction(s stage) {
	var ticket string
	check(s.T, s.one.Do(s.ctx, "orders/42", func(ctx context.Context, guard *plumeria.Guard) error {
		return plumeria.SQL(s.db, s.dialect, nil).Fenced(ctx, guard, func(ctx context.Context, tx *sql.Tx) (err error) {
			if ticket, err = guard.Transfer(time.Minute); err == nil {
				_, err = tx.ExecContext(ctx, increment)
			}
			return err
		})
	}, plumeria.OutageGrace(time.Minute)))
	s.expectItems(1)
	check(s.T, s.other.DoClaim(s.ctx, ticket, func(context.Context, *plumeria.Guard) error { return nil }))
}

func allowedTransactions(s stage) {
	if s.dialect == plumeria.SQLite {
		return
	}
	database := plumeria.SQL(s.db, s.dialect, nil)
	correct := nothing
	fenced := func(ctx context.Context, guard *plumeria.Guard) error { return database.Fenced(ctx, guard, correct) }
	strict, allow := s.cluster.Connect(s, plumeria.Config{Strict: true}), plumeria.Allow(plumeria.NoTable)
	callbacks := []func(context.Context, *sql.Tx) error{nothing}
	if s.dialect == plumeria.PostgreSQL {
		callbacks = append(callbacks,
			func(_ context.Context, tx *sql.Tx) error { _, err := tx.Exec("NOTIFY orders"); return err },
			func(_ context.Context, tx *sql.Tx) error {
				if _, err := tx.Exec("SAVEPOINT own; INSERT INTO orders VALUES (42, 0)"); err == nil {
					s.Fatal("the key is no duplicate")
				}
				_, err := tx.Exec("ROLLBACK TO own")
				return err
			})
	}
	for _, correct = range callbacks {
		if err := strict.Do(s.ctx, "batch", fenced); !strings.Contains(fmt.Sprint(err), "plumeria.Allow(plumeria.NoTable)") {
			s.Fatal(err)
		}
		check(s.T, strict.Do(s.ctx, "batch", fenced, allow))
	}
	check(s.T, strict.Semaphore("batch", 1).WithAllow(plumeria.NoTable).Do(s.ctx,
		func(ctx context.Context, permit *plumeria.Permit) error { return database.Fenced(ctx, permit, nothing) }))
	job := plumeria.Job{Name: s.Name(), Period: plumeria.Period{Start: time.Now(), End: time.Now().Add(time.Hour)}}
	_, err := strict.RunJobWith(s.ctx, job, func(ctx context.Context, run plumeria.Run) error { return fenced(ctx, run.Guard) }, allow)
	check(s.T, err)

	var log strings.Builder
	lenient := s.cluster.Connect(s, plumeria.Config{Logf: func(format string, values ...any) { fmt.Fprintf(&log, format, values...) }})
	correct = nothing
	check(s.T, lenient.Do(s.ctx, "allowed", fenced, allow))
	for _, name := range []string{"first", "second"} {
		check(s.T, lenient.Do(s.ctx, name, func(ctx context.Context, guard *plumeria.Guard) (err error) {
			// The client examines at least one of these.
			for i := 0; i < 101 && err == nil; i++ {
				err = fenced(ctx, guard)
			}
			return err
		}))
	}
	check(s.T, lenient.Close())
	if text := log.String(); strings.Count(text, "'first': the fenced") != 1 || strings.Count(text, "'second': the fenced") != 1 || strings.Contains(text, "'allowed'") {
		s.Fatal(text)
	}
}

func fakeAfterRealGuard(s stage) {
	database, real := plumeria.SQL(s.db, s.dialect, nil), s.acquire(s.one)
	check(s.T, database.Fenced(s.ctx, real, add))
	chosen, _ := plumeriatest.FakeGuard(s, real.Name(), 1)
	if err := database.Fenced(s.ctx, chosen, add); !errors.Is(err, plumeria.ErrTokenRegressed) || !strings.Contains(err.Error(), "AnyToken") {
		s.Fatal(err)
	}
	fake, _ := plumeriatest.FakeGuard(s, real.Name(), plumeriatest.AnyToken)
	check(s.T, database.Fenced(s.ctx, fake, add))
	check(s.T, database.Fenced(s.ctx, real, add))
	s.expectItems(3)
}
