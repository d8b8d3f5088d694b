package sqltest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/gormfence"
	"example.org/plumeria/clients/go/internal/testhook"
	"example.org/plumeria/clients/go/pgxfence"
	"github.com/jackc/pgx/v5"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/driver/sqlite"
	"gorm.io/gorm"
)

// partitionedClient simulates outages on the client side, while the server keeps its session.
type partitionedClient struct {
	*plumeria.Client
	mu     sync.Mutex
	isCut  bool
	socket net.Conn
}

func (s stage) connectPartitionable() *partitionedClient {
	c := new(partitionedClient)
	c.Client = s.cluster.Connect(s, plumeria.Config{Lease: time.Hour, ConnectTimeout: deadline, Logf: s.Logf, Dial: c.dial})
	s.Cleanup(c.reconnect)
	return c
}

func (c *partitionedClient) dial(ctx context.Context, network, address string) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isCut {
		return nil, errors.New("the network is cut")
	}
	socket, err := new(net.Dialer).DialContext(ctx, network, address)
	if err == nil {
		c.socket = socket
	}
	return socket, err
}

func (c *partitionedClient) suspend() {
	c.mu.Lock()
	c.isCut = true
	c.socket.Close()
	c.mu.Unlock()
	for c.State() == plumeria.StateConnected {
		time.Sleep(time.Millisecond)
	}
	testhook.EndLease(c.Client)
}

func (c *partitionedClient) reconnect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isCut = false
}

const increment = "UPDATE orders SET items = items + 1"

func suspendedGuard(s stage) {
	withSuspensions(s, plumeria.SQL(s.db, s.dialect, nil), addItem)
}

func (s stage) gorm() *gorm.DB {
	db, err := gorm.Open(map[plumeria.Dialect]gorm.Dialector{
		plumeria.PostgreSQL: postgres.New(postgres.Config{Conn: s.db}),
		plumeria.MySQL:      mysql.New(mysql.Config{Conn: s.db}),
		plumeria.SQLite:     sqlite.New(sqlite.Config{Conn: s.db}),
	}[s.dialect])
	check(s.T, err)
	return db
}

func suspendedGuardWithGORM(s stage) {
	withSuspensions(s, gormfence.New(s.gorm(), nil), func(tx *gorm.DB) error { return tx.Exec(increment).Error })
}

func (s stage) pgx() *pgx.Conn {
	var port int
	check(s.T, s.db.QueryRow("SHOW port").Scan(&port))
	conn, err := pgx.Connect(s.ctx, fmt.Sprintf("postgresql://test@127.0.0.1:%d/postgres?sslmode=disable", port))
	check(s.T, err)
	s.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

func suspendedGuardWithPgx(s stage) {
	if s.dialect != plumeria.PostgreSQL {
		return
	}
	withSuspensions(s, pgxfence.New(s.pgx(), pgx.TxOptions{}), func(tx pgx.Tx) error {
		_, err := tx.Exec(s.ctx, increment)
		return err
	})
}

func withSuspensions[Tx any](s stage, database plumeria.Database[Tx], add func(Tx) error) {
	client := s.connectPartitionable()
	guard := s.acquire(client.Client, plumeria.OutageGrace(time.Hour))
	work := func(_ context.Context, tx Tx) error { return add(tx) }

	// A suspension during the work does not prevent the commit, and no call waits inside the transaction.
	check(s.T, database.Fenced(s.ctx, guard, func(ctx context.Context, tx Tx) error {
		client.suspend()
		_, err := guard.Transfer(time.Minute)
		for _, err := range []error{err, guard.Confirm(ctx), guard.Publish(ctx, "value")} {
			s.expect(err, plumeria.ErrUnavailable)
		}
		return add(tx)
	}))
	s.expectItems(1)
	s.expect(guard.Fence(s.ctx, s.begin(), s.dialect), plumeria.ErrUnavailable)

	// The call waits for the first renewal, and is then suspended in its first transaction.
	begun := 0
	time.AfterFunc(20*time.Millisecond, client.reconnect)
	check(s.T, observed(database, func() {
		if begun++; begun == 1 {
			client.suspend()
		}
	}, client.reconnect).Fenced(s.ctx, guard, work))
	if s.expectItems(2); begun != 2 {
		s.Fatal("transactions: ", begun)
	}

	// The fence rejects a suspended guard, and the call does not wait for the cluster.
	s.exec("UPDATE plumeria_fences SET seen = seen + 1")
	err := observed(database, client.suspend, func() {}).Fenced(s.ctx, guard, work)
	s.expect(err, plumeria.ErrLost)
	s.expect(err, plumeria.ErrStaleToken)
	s.exec("UPDATE plumeria_fences SET seen = seen - 1")
	client.reconnect()

	// The next holder passes the fence after the rollback, and the call writes nothing.
	s.expect(observed(database, client.suspend, func() {
		client.reconnect()
		s.cluster.LoseLocks(s, client.Client)
		s.increment(s.acquire(s.other))
	}).Fenced(s.ctx, guard, work), plumeria.ErrLost)
	s.expectItems(3)
}

// observed wraps database to call began after each transaction starts, and closed after it ends.
func observed[Tx any](database plumeria.Database[Tx], began, closed func()) plumeria.Database[Tx] {
	begin := database.Begin
	database.Begin = func(ctx context.Context) (Tx, plumeria.Transaction, error) {
		handle, tx, err := begin(ctx)
		end := tx.Close
		tx.Close = func() {
			end()
			closed()
		}
		began()
		return handle, tx, err
	}
	return database
}
