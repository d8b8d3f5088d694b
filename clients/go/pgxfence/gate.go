package pgxfence

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// gate stops a goroutine that outlives its fenced transaction from using the connection. Unlike a sql.Tx, a pgx.Tx has
// no mutex, so a statement that races with the rollback could commit without a fence.
type gate struct {
	// Application calls take the read lock. The fence's statements, and the commit or rollback, wait for them.
	sync.RWMutex
	conn   *pgconn.PgConn
	isOver atomic.Bool
}

// use runs an application call, unless the transaction has ended on the client or the server.
func use[T any](g *gate, call func() (T, error)) (nothing T, _ error) {
	g.RLock()
	defer g.RUnlock()
	if g.isOver.Load() || g.conn.TxStatus() == 'I' {
		return nothing, pgx.ErrTxClosed
	}
	return call()
}

// read fetches results. If results are still open when the transaction ends, the connection is closed, so later reads
// are harmless.
func read[T any](g *gate, call func() T) T {
	g.RLock()
	defer g.RUnlock()
	return call()
}

// rollBack cancels any calls in progress. If they keep running, it closes the socket so that they cannot write. It
// cannot wait for them, because a CopyFrom source may never return.
func (g *gate) rollBack(ctx context.Context, tx pgx.Tx) error {
	if g.isOver.Swap(true) {
		return pgx.ErrTxClosed
	}
	ctx, cancel := context.WithTimeout(ctx, rollbackTimeout)
	defer cancel()

	hasLock := g.lockWithin(cancelDelay)
	if !hasLock {
		if err := g.conn.CancelRequest(ctx); err == nil {
			hasLock = g.lockWithin(closeDelay)
		}
	}
	if hasLock {
		defer g.Unlock()
	} else {
		_ = g.conn.Conn().Close()
		select {
		case <-g.conn.CleanupDone():
		case <-time.After(closeDelay):
		}
	}
	return tx.Rollback(ctx)
}

// lockWithin locks the gate once no call is in progress. It returns false if that takes longer than limit.
func (g *gate) lockWithin(limit time.Duration) bool {
	for start := time.Now(); !g.TryLock(); time.Sleep(time.Millisecond) {
		if time.Since(start) > limit {
			return false
		}
	}
	return true
}

type gatedTx struct {
	pgx.Tx
	gate        *gate
	isSavepoint bool
}

func (t *gatedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	inner, err := use(t.gate, func() (pgx.Tx, error) { return t.Tx.Begin(ctx) })
	if err != nil {
		return nil, err
	}
	return &gatedTx{inner, t.gate, true}, nil
}

func (t *gatedTx) Commit(ctx context.Context) error {
	if t.isSavepoint {
		return read(t.gate, func() error { return t.Tx.Commit(ctx) })
	}
	return &plumeria.Error{Kind: plumeria.ErrUnsafeTransaction,
		Reason: "Fenced commits the transaction itself; remove the commit from the callback"}
}

func (t *gatedTx) Rollback(ctx context.Context) error {
	if t.isSavepoint {
		return read(t.gate, func() error { return t.Tx.Rollback(ctx) })
	}
	return t.gate.rollBack(ctx, t.Tx)
}

func (t *gatedTx) Exec(ctx context.Context, sql string, values ...any) (pgconn.CommandTag, error) {
	return use(t.gate, func() (pgconn.CommandTag, error) { return t.Tx.Exec(ctx, sql, values...) })
}

func (t *gatedTx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	return use(t.gate, func() (*pgconn.StatementDescription, error) { return t.Tx.Prepare(ctx, name, sql) })
}

func (t *gatedTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, from pgx.CopyFromSource) (int64, error) {
	return use(t.gate, func() (int64, error) { return t.Tx.CopyFrom(ctx, table, columns, from) })
}

func (t *gatedTx) Query(ctx context.Context, sql string, values ...any) (pgx.Rows, error) {
	rows, err := use(t.gate, func() (pgx.Rows, error) { return t.Tx.Query(ctx, sql, values...) })
	if rows == nil {
		return pgx.FailedBatchResults(&pgx.Batch{}, err).Query()
	}
	return gatedRows{rows, t.gate}, err
}

func (t *gatedTx) QueryRow(ctx context.Context, sql string, values ...any) pgx.Row {
	row, err := use(t.gate, func() (pgx.Row, error) { return t.Tx.QueryRow(ctx, sql, values...), nil })
	if err != nil {
		return pgx.FailedBatchResults(&pgx.Batch{}, err).QueryRow()
	}
	return gatedRow{row, t.gate}
}

func (t *gatedTx) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	results, err := use(t.gate, func() (pgx.BatchResults, error) { return t.Tx.SendBatch(ctx, batch), nil })
	if err != nil {
		return pgx.FailedBatchResults(batch, err)
	}
	return gatedBatch{results, t.gate}
}

type gatedRow struct {
	pgx.Row
	gate *gate
}

func (r gatedRow) Scan(into ...any) error {
	return read(r.gate, func() error { return r.Row.Scan(into...) })
}

type gatedRows struct {
	pgx.Rows
	gate *gate
}

func (r gatedRows) Next() bool { return read(r.gate, r.Rows.Next) }
func (r gatedRows) Close()     { read(r.gate, func() any { r.Rows.Close(); return nil }) }

type gatedBatch struct {
	pgx.BatchResults
	gate *gate
}

func (b gatedBatch) Exec() (pgconn.CommandTag, error) {
	b.gate.RLock()
	defer b.gate.RUnlock()
	return b.BatchResults.Exec()
}

func (b gatedBatch) Query() (pgx.Rows, error) {
	b.gate.RLock()
	defer b.gate.RUnlock()
	rows, err := b.BatchResults.Query()
	return gatedRows{rows, b.gate}, err
}

func (b gatedBatch) QueryRow() pgx.Row {
	return gatedRow{read(b.gate, b.BatchResults.QueryRow), b.gate}
}
func (b gatedBatch) Close() error { return read(b.gate, b.BatchResults.Close) }
