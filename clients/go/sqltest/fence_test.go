package sqltest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/internal/testhook"
	"example.org/plumeria/clients/go/plumeriatest"
)

// stage is a test fixture with two clients, and a database that contains one counter.
type stage struct {
	*testing.T
	ctx        context.Context
	db         *sql.DB
	dialect    plumeria.Dialect
	cluster    *plumeriatest.Cluster
	one, other *plumeria.Client
}

var scenarios = []struct {
	name string
	run  func(stage)
}{
	{"a holder paused before its read is refused", pausedBeforeTheRead},
	{"a holder paused between its read and its write is refused", pausedBetweenReadAndWrite},
	{"a holder paused inside its transaction delays the next one", pausedInsideTheTransaction},
	{"without the fence a paused holder loses an update", withoutTheFence},
	{"a valid lock of a cluster that lost its data leads to restore", afterClusterLoss},
	{"readers pass in any order and keep an earlier writer out", readers},
	{"each lock of a set and each slot has its own fence", setsAndSlots},
	{"a revoke hook passes the fence", revokeHook},
	{"a read before the fence is harmless or refused", earlierRead},
	{"a wrong table or dialect is an error", wrongSetup},
	{"a paused holder is refused although the next one rolled back", laterHolderRollsBack},
	{"a nested call is refused, but a later one with its context passes", nestedCall},
	{"a second lock passes its fence only in a fenced transaction", secondLock},
	{"a claimed guard passes, and the transferred one is refused", claimedGuard},
	{"a panic rolls back and leaves the connection as it was", panicInTheWork},
	{"a second table needs the name of its schema", oneTable},
	{"a suspended guard waits outside of its transaction", suspendedGuard},
	{"a suspended guard waits outside of a transaction of GORM", suspendedGuardWithGORM},
	{"a suspended guard waits outside of a transaction of pgx", suspendedGuardWithPgx},
	{"the blocks of a rolled-back test commit nothing", rolledBack},
	{"the blocks of a rolled-back test commit nothing with GORM", rolledBackWithGORM},
	{"the blocks of a rolled-back test commit nothing with sqlx", rolledBackWithSqlx},
	{"the blocks of a rolled-back test commit nothing with pgx", rolledBackWithPgx},
	{"a failed block commits no statement of a goroutine that outlasts it", lateStatements},
	{"the timeout of GORM ends the transaction", timeoutOfGORM},
	{"a block can transfer its lock and then commit", transferInsideTheTransaction},
	{"an allowed block is silent, and each other lock is named", allowedTransactions},
	{"a fake guard without a token passes a used fence", fakeAfterRealGuard},
	{"the sample of the guide for tests leaves the row", sampleForTests},
	{"the sample of the guide changes the row", guideSample},
}

func TestTheFence(t *testing.T) {
	cluster := plumeriatest.Start(t, 1)
	for _, database := range []struct {
		name    string
		dialect plumeria.Dialect
		start   func(*testing.T) *sql.DB
	}{
		{"PostgreSQL", plumeria.PostgreSQL, startPostgreSQL}, {"MariaDB", plumeria.MySQL, startMariaDB},
		{"MySQL", plumeria.MySQL, startMySQL}, {"SQLite", plumeria.SQLite, startSQLite},
	} {
		t.Run(database.name, func(t *testing.T) {
			db := database.start(t)
			for _, scenario := range scenarios {
				t.Run(scenario.name, func(t *testing.T) {
					ctx, cancel := context.WithTimeout(context.Background(), deadline)
					defer cancel()
					s := stage{T: t, ctx: ctx, db: db, dialect: database.dialect, cluster: cluster}
					s.one, s.other = s.connect(cluster), s.connect(cluster)
					s.exec("DROP TABLE IF EXISTS orders", "DROP TABLE IF EXISTS plumeria_fences", s.dialect.FenceTable(),
						"CREATE TABLE orders (id INTEGER PRIMARY KEY, items INTEGER)", "INSERT INTO orders VALUES (42, 0)")
					scenario.run(s)
				})
			}
		})
	}
}

func (s stage) connect(cluster *plumeriatest.Cluster) *plumeria.Client {
	return cluster.Connect(s, plumeria.Config{Lease: time.Hour, ConnectTimeout: deadline, Logf: s.Logf})
}

func (s stage) exec(statements ...string) {
	s.Helper()
	for _, statement := range statements {
		_, err := s.db.ExecContext(s.ctx, statement)
		check(s.T, err)
	}
}

func (s stage) acquire(client *plumeria.Client, options ...plumeria.Option) *plumeria.Guard {
	s.Helper()
	guard, err := client.Acquire(s.ctx, "orders/42", options...)
	check(s.T, err)
	return guard
}

// begin returns a transaction that Fence accepts, even though the test commits it itself.
func (s stage) begin() *sql.Tx {
	s.Helper()
	tx, err := s.db.BeginTx(s.ctx, nil)
	check(s.T, err)
	testhook.CountAsFenced(tx)
	return tx
}

type holder interface {
	Fence(context.Context, *sql.Tx, plumeria.Dialect) error
}

func (s stage) fenced(h holder) *sql.Tx {
	s.Helper()
	tx := s.begin()
	check(s.T, h.Fence(s.ctx, tx, s.dialect))
	return tx
}

func (s stage) read(tx *sql.Tx) (items int) {
	s.Helper()
	check(s.T, tx.QueryRow("SELECT items FROM orders").Scan(&items))
	return items
}

func (s stage) writeAndCommit(tx *sql.Tx, items int) {
	s.Helper()
	_, err := tx.Exec(fmt.Sprint("UPDATE orders SET items = ", items))
	check(s.T, err)
	check(s.T, tx.Commit())
}

func (s stage) increment(h holder) {
	s.Helper()
	tx := s.fenced(h)
	s.writeAndCommit(tx, s.read(tx)+1)
}

func (s stage) expectItems(items int) {
	s.Helper()
	tx := s.begin()
	defer tx.Rollback()
	if stored := s.read(tx); stored != items {
		s.Fatalf("the counter is %d instead of %d", stored, items)
	}
}

func (s stage) expect(err error, kinds ...error) {
	s.Helper()
	for _, kind := range kinds {
		if !errors.Is(err, kind) {
			s.Fatalf("expected %q, got: %v", kind, err)
		}
	}
}

// pausing runs pause when database/sql first checks the context, which is after Fence has found the guard valid, but
// before its first statement.
type pausing struct {
	context.Context
	once  *sync.Once
	pause func()
}

func (p pausing) Done() <-chan struct{} {
	p.once.Do(p.pause)
	return p.Context.Done()
}

// expectRefusalAfter makes s.one lose its locks during a pause in Fence, and expects the fence to reject it.
func (s stage) expectRefusalAfter(h holder, meanwhile func()) *plumeria.FenceError {
	s.Helper()
	tx := s.begin()
	err := h.Fence(pausing{s.ctx, new(sync.Once), func() {
		s.cluster.LoseLocks(s, s.one)
		meanwhile()
	}}, tx, s.dialect)
	s.expect(err, plumeria.ErrStaleToken, plumeria.ErrLost)
	s.expect(tx.Commit(), sql.ErrTxDone)
	var numbers *plumeria.FenceError
	if !errors.As(err, &numbers) {
		s.Fatal(err)
	}
	return numbers
}

func pausedBeforeTheRead(s stage) {
	paused := s.acquire(s.one)
	var next *plumeria.Guard
	numbers := s.expectRefusalAfter(paused, func() {
		next = s.acquire(s.other)
		s.increment(next)
	})
	if *numbers != (plumeria.FenceError{Token: paused.Token(), Greatest: next.Token()}) {
		s.Fatal(numbers)
	}
	s.expect(paused.Fence(s.ctx, s.begin(), s.dialect), plumeria.ErrLost)
	s.increment(next)
	s.expectItems(2)
}

// By the time the paused holder tries to write, the next holder has only read.
func pausedBetweenReadAndWrite(s stage) {
	readAlone := func(h holder) int {
		tx := s.fenced(h)
		defer func() { check(s.T, tx.Commit()) }()
		return s.read(tx)
	}
	paused := s.acquire(s.one)
	items := readAlone(paused)
	var next *plumeria.Guard
	s.expectRefusalAfter(paused, func() {
		next = s.acquire(s.other)
		items = readAlone(next)
	})
	s.writeAndCommit(s.fenced(next), items+1)
	s.expectItems(1)
}

func pausedInsideTheTransaction(s stage) {
	paused := s.fenced(s.acquire(s.one))
	items := s.read(paused)
	s.cluster.LoseLocks(s, s.one)
	next, tx, passed := s.acquire(s.other), s.begin(), make(chan error, 1)
	go func() { passed <- next.Fence(s.ctx, tx, s.dialect) }()
	select {
	case err := <-passed:
		s.Fatal("two transactions are behind the fence: ", err)
	case <-time.After(300 * time.Millisecond):
	}
	s.writeAndCommit(paused, items+1)
	check(s.T, <-passed)
	s.writeAndCommit(tx, s.read(tx)+1)
	s.expectItems(2)
}

func withoutTheFence(s stage) {
	s.acquire(s.one)
	tx := s.begin()
	items := s.read(tx)
	check(s.T, tx.Commit())
	s.cluster.LoseLocks(s, s.one)
	s.increment(s.acquire(s.other))
	s.writeAndCommit(s.begin(), items+1)
	s.expectItems(1)
}

func afterClusterLoss(s stage) {
	// Tokens are derived from the clock, so the cluster that starts later stands in for the lost one.
	fresh := s.acquire(s.one)
	old := s.acquire(s.connect(plumeriatest.Start(s, 1)))
	s.increment(old)
	err := fresh.Fence(s.ctx, s.begin(), s.dialect)
	s.expect(err, plumeria.ErrTokenRegressed)
	if errors.Is(err, plumeria.ErrLost) || !strings.Contains(err.Error(), "lock-server restore") ||
		!strings.Contains(err.Error(), fmt.Sprint("seen token ", old.Token())) {
		s.Fatal(err)
	}
}

func readers(s stage) {
	var late *plumeria.Guard
	s.expectRefusalAfter(s.acquire(s.one), func() {
		late = s.acquire(s.other, plumeria.Shared)
		check(s.T, s.fenced(late).Commit())
	})
	later := s.acquire(s.one, plumeria.Shared)
	check(s.T, s.fenced(later).Commit())
	check(s.T, s.fenced(late).Commit())
	check(s.T, late.Release())
	s.expectRefusalAfter(later, func() { s.increment(s.acquire(s.other)) })
}

func setsAndSlots(s stage) {
	set, err := s.one.AcquireAll(s.ctx, map[string]plumeria.Mode{"a": plumeria.Shared, "orders/42": plumeria.Exclusive})
	check(s.T, err)
	s.increment(set)
	s.expectRefusalAfter(set, func() { s.increment(s.acquire(s.other)) })

	permit := func(client *plumeria.Client) *plumeria.Permit {
		permit, err := client.Semaphore("orders/42", 2).Acquire(s.ctx)
		check(s.T, err)
		return permit
	}
	first := permit(s.one)
	s.increment(permit(s.other))
	s.increment(first)
	s.expectRefusalAfter(first, func() { s.increment(permit(s.other)) })
	s.expectItems(5)
}

func revokeHook(s stage) {
	hook := func(ctx context.Context, r *plumeria.Revocation) error {
		return plumeria.SQL(s.db, s.dialect, nil).Fenced(ctx, r, func(ctx context.Context, tx *sql.Tx) error {
			return r.Fence(ctx, tx, s.dialect)
		})
	}
	guard := s.acquire(s.cluster.Connect(s, plumeria.Config{OnRevoke: hook, Logf: s.Logf}))
	check(s.T, guard.Release())
	s.acquire(s.other)
	var written uint64
	if check(s.T, s.db.QueryRow("SELECT written FROM plumeria_fences").Scan(&written)); written != guard.Token() {
		s.Fatal(written)
	}
}

func earlierRead(s stage) {
	// In the first round, the fence row is missing from the snapshot. In the second, it is outdated.
	for round := 1; round <= 2; round++ {
		tx := s.begin()
		s.read(tx)
		earlier := s.acquire(s.other)
		s.increment(earlier)
		check(s.T, earlier.Release())
		guard := s.acquire(s.one)
		switch err := guard.Fence(s.ctx, tx, s.dialect); {
		case s.dialect == plumeria.PostgreSQL:
			// Each statement takes a new snapshot.
			if check(s.T, err); s.read(tx) != round {
				s.Fatal("the transaction reads old data")
			}
		case s.dialect == plumeria.MySQL && !strings.Contains(fmt.Sprint(err), "Record has changed"):
			// MariaDB may detect the outdated snapshot itself.
			s.expect(err, plumeria.ErrUnsafeTransaction)
		case err == nil:
			s.Fatal("the old snapshot is accepted")
		}
		tx.Rollback()
		check(s.T, guard.Release())
	}
}

func wrongSetup(s stage) {
	guard := s.acquire(s.one)
	s.expect(guard.Fence(s.ctx, s.begin(), 0), plumeria.ErrInvalid)
	s.exec("DROP TABLE plumeria_fences")
	if err := guard.Fence(s.ctx, s.begin(), s.dialect); err == nil || !strings.Contains(err.Error(), "plumeria_fences") {
		s.Fatal(err)
	}
	if s.dialect == plumeria.MySQL {
		s.exec(strings.Replace(s.dialect.FenceTable(), "InnoDB", "MEMORY", 1))
		s.expect(guard.Fence(s.ctx, s.begin(), s.dialect), plumeria.ErrUnsafeTransaction)
		s.exec("DROP TABLE plumeria_fences")
	}
	// The column pads the names or ignores their case.
	s.exec(strings.NewReplacer("VARBINARY", "VARCHAR", "TEXT", map[plumeria.Dialect]string{
		plumeria.PostgreSQL: "CHAR(20)", plumeria.SQLite: "TEXT COLLATE NOCASE"}[s.dialect]).Replace(s.dialect.FenceTable()),
		"INSERT INTO plumeria_fences VALUES ('ORDERS/42', -1, 0, 0"+map[bool]string{true: ", 0"}[s.dialect == plumeria.MySQL]+")")
	s.expect(guard.Fence(s.ctx, s.begin(), s.dialect), plumeria.ErrUnsafeTransaction)
}

func guideSample(s stage) {
	if s.dialect == plumeria.PostgreSQL {
		check(s.T, fenceSample(s.ctx, s.one, s.db))
		s.expectItems(1)
	}
}

func fenceSample(ctx context.Context, client *plumeria.Client, db *sql.DB) error {
	orders := plumeria.SQL(db, plumeria.PostgreSQL, nil)
	if err := orders.CreateTable(ctx); err != nil {
		return err
	}
	err := client.Do(ctx, "orders/42", func(ctx context.Context, guard *plumeria.Guard) error {
		return orders.Fenced(ctx, guard, func(ctx context.Context, tx *sql.Tx) error {
			return addItem(tx)
		})
	})
	return err
}

func addItem(tx *sql.Tx) error {
	_, err := tx.Exec("UPDATE orders SET items = items + 1")
	return err
}
