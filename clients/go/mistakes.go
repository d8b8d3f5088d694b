package plumeria

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Warning identifies a usage mistake that the client reports. See [Allow].
type Warning string

// NoTable warns that the work passed to [Database.Fenced] did not use any table in its transaction.
const NoTable Warning = "no-table"

// Allow is an [Option] that disables the given warnings for one acquisition. The client then skips those checks, even
// with [Config.Strict]. An unknown warning causes [ErrInvalid].
func Allow(warnings ...Warning) Option { return allowed(0).and(warnings) }

// allowed is a set of warnings.
type allowed uint8

const (
	allowsNoTable allowed = 1 << iota
	allowsUnknown
)

func (a allowed) and(warnings []Warning) allowed {
	for _, warning := range warnings {
		if warning == NoTable {
			a |= allowsNoTable
		} else if warning != "release-before-commit" { // Only other languages' libraries can detect this one.
			a |= allowsUnknown
		}
	}
	return a
}

func (a allowed) apply(o options) options {
	o.allowedWarnings |= a
	return o
}

// Without Config.Strict, the process examines its first fenced transactions, and then one per interval. See
// spec/fence.sql.
const initialChecks, checkInterval = 100, 101

var fencedTransactionCount atomic.Uint64

const unusedTransaction = "the fenced transaction did not access any table, so the fence protected nothing; " +
	"run its statements on tx, and not on the pool or another connection; " +
	"if this is intended, give the lock the option plumeria.Allow(plumeria.NoTable)"

// Minimum interval between warnings about the same lock, and the maximum number of names that a client remembers.
const warningInterval, warnedNamesMax = time.Minute, 1000

// warningTimes records when the client last warned about each lock.
type warningTimes struct {
	mu    sync.Mutex
	times map[string]time.Time
}

// mayWarn evicts another name when it reaches the limit, so it may repeat a warning early, but never hides one.
func (w *warningTimes) mayWarn(name string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last, isKnown := w.times[name]; isKnown && time.Since(last) < warningInterval {
		return false
	} else if w.times == nil {
		w.times = map[string]time.Time{}
	}
	makeRoom(w.times, warnedNamesMax)
	w.times[name] = time.Now()
	return true
}

// makeRoom deletes arbitrary names until fewer than limit are left.
func makeRoom[T any](names map[string]T, limit int) {
	for old := range names {
		if len(names) < limit {
			return
		}
		delete(names, old)
	}
}

func (h *hold) examinesNextTransaction(dialect Dialect) bool {
	if dialect == SQLite || h.allowedWarnings&allowsNoTable != 0 {
		return false
	}
	number := fencedTransactionCount.Add(1)
	return h.session.config.Strict || number <= initialChecks || number%checkInterval == 0
}

// runAndCheckActivity runs the application's work and checks the tag. It warns or fails if the work did not use the
// transaction.
func (h *hold) runAndCheckActivity(ctx context.Context, tx Transaction, dialect Dialect, tag string,
	work func() error) error {
	examine := examineInMySQL
	if dialect == PostgreSQL {
		examine = examineInPostgreSQL
	}
	isUsed, err := examine(ctx, tx, tag, work)
	switch {
	case err != nil || isUsed:
		return err
	case h.session.config.Strict:
		return &Error{Name: h.name, Kind: ErrUnsafeTransaction, Reason: unusedTransaction}
	case h.session.client.warningTimes.mayWarn(h.name):
		h.session.client.warn("plumeria: '%s': %s", h.name, unusedTransaction)
	}
	return nil
}

func examineInPostgreSQL(ctx context.Context, tx Transaction, tag string, work func() error) (isUsed bool, err error) {
	if err := work(); err != nil {
		return false, err
	}
	var current sql.NullString
	var activity int64
	if err := tx.Query(ctx, postgresqlExamine, nil, &current, &activity); err != nil {
		return false, err
	} else if current.String != tag {
		return false, errTagGone
	}
	return activity > 0, nil
}

func examineInMySQL(ctx context.Context, tx Transaction, tag string, work func() error) (isUsed bool, err error) {
	before, err := activityInMySQL(ctx, tx)
	if err != nil {
		return false, err
	} else if err := work(); err != nil {
		return false, err
	} else if err := MySQL.checkTag(ctx, tx, tag); err != nil {
		return false, err
	}
	after, err := activityInMySQL(ctx, tx)
	// MySQL also counts the tag check and the second activity query.
	return after != before+2, err
}

func activityInMySQL(ctx context.Context, tx Transaction) (count int64, err error) {
	if err = tx.Query(ctx, mysqlActivity, nil, new(any), &count); errors.Is(err, sql.ErrNoRows) {
		// A proxy can hide the counter.
		err = nil
	}
	return count, err
}
