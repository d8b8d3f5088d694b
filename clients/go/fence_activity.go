package plumeria

import (
	"context"
	"database/sql"
	"errors"
	"sync/atomic"
	"time"
)

// Without Config.Strict, the process examines its first blocks, and then one in each interval. See spec/fence.sql.
const examinedFirst, examinedInterval = 100, 101

const unusedTransaction = "the fenced block has used no table in its transaction, so the fence has protected nothing; " +
	"run its statements on tx, and not on the pool or another connection"

var (
	fencedBlocks      atomic.Uint64
	lastUnusedWarning atomic.Pointer[time.Time]
)

// mayWarnOfUnused allows one warning in a minute. A single one would let a harmless block hide all later ones.
func mayWarnOfUnused() bool { return mayWarn(&lastUnusedWarning, time.Minute) }

// examine runs the program's work and the check of the mark. It reports work that has not used the transaction.
func (h *hold) examine(ctx context.Context, tx Transaction, dialect Dialect, run func() error) error {
	number, isStrict := fencedBlocks.Add(1), h.session.config.Strict
	isSampled := number <= examinedFirst || number%examinedInterval == 0
	if dialect == SQLite || !isStrict && !isSampled {
		return run()
	}
	before, err := dialect.activity(ctx, tx)
	if err != nil {
		return err
	} else if err := run(); err != nil {
		return err
	}
	if dialect == MySQL {
		before += 2
	}
	after, err := dialect.activity(ctx, tx)
	switch {
	case err != nil || after != before:
		return err
	case isStrict:
		return &Error{Name: h.name, Kind: ErrUnsafeTransaction, Reason: unusedTransaction}
	case mayWarnOfUnused():
		h.session.client.warn("plumeria: '%s': %s", h.name, unusedTransaction)
	}
	return nil
}

func (d Dialect) activity(ctx context.Context, tx Transaction) (count int64, err error) {
	if d == PostgreSQL {
		err = tx.Query(ctx, postgresqlActivity, nil, &count)
	} else if err = tx.Query(ctx, mysqlActivity, nil, new(any), &count); errors.Is(err, sql.ErrNoRows) {
		// A proxy can hide the counter.
		err = nil
	}
	return count, err
}
