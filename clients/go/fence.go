package plumeria

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
)

// Dialect identifies a database's SQL dialect, which a database/sql transaction does not expose.
type Dialect uint8

// The supported dialects.
const (
	PostgreSQL Dialect = iota + 1
	// MySQL also covers MariaDB.
	MySQL
	// SQLite requires version 3.24 or newer.
	SQLite
)

// FenceTable returns a plain CREATE TABLE statement for use in a migration. Unlike [Database.CreateTable], it does not
// look for the table in other PostgreSQL schemas.
func (d Dialect) FenceTable() string {
	switch d {
	case PostgreSQL:
		return strings.Replace(postgresqlCreateInSchema, "{schema}.", "", 1)
	case MySQL:
		return mysqlCreate
	}
	return sqliteCreate
}

// FenceError reports the tokens that caused a fence to reject a holder. Use [errors.As] to extract it from an error
// that matches [ErrStaleToken] or [ErrTokenRegressed].
type FenceError struct {
	// Token is the rejected holder's token.
	Token uint64
	// Greatest is the highest token that the fence has accepted from a conflicting holder.
	Greatest uint64
}

func (e *FenceError) Error() string {
	return fmt.Sprintf("the fence has token %d, and this holder has token %d", e.Greatest, e.Token)
}

// Fence adds this lock or permit to a transaction that [Database.Fenced] has begun for another one. Call it at the
// start of the work, before any read. A lock set's guard is checked against the fence of each of its locks.
//
// On error, Fence rolls the transaction back. The error comes from the database, or from Err if the guard was invalid,
// or it matches one of the following:
//
//   - [ErrStaleToken] and [ErrLost]: the fence has already seen a later holder.
//   - [ErrTokenRegressed]: the fence has seen a higher token, although the guard is valid.
//   - [ErrUnsafeTransaction]: tx is not running the work of Fenced, its snapshot is too old, or the fence table is set
//     up incorrectly.
//   - [ErrUnavailable]: the guard is suspended. Call [Guard.Confirm], and begin a new transaction.
func (h *hold) Fence(ctx context.Context, tx *sql.Tx, dialect Dialect) error {
	claims, err := h.claims()
	if _, isFenced := fencedTransactions.Load(tx); err == nil && !isFenced {
		err = &Error{Name: h.name, Kind: ErrUnsafeTransaction, Reason: transactionUnfenced}
	}
	if err == nil {
		_, err = h.passFences(ctx, SQLTransaction(tx), dialect, claims)
	}
	if err != nil {
		// The first error says more than a failed rollback.
		_ = tx.Rollback()
	}
	return err
}

// Fence is like [Guard.Fence], but protects a revoke hook's writes.
func (r *Revocation) Fence(ctx context.Context, tx *sql.Tx, dialect Dialect) error {
	return r.hold.Fence(ctx, tx, dialect)
}

// fenceRow is a row of plumeria_fences. Each holder raises seen, and exclusive ones also raise written.
type fenceRow struct {
	name string
	// Slot of a permit, or lockSlot.
	slot          int
	seen, written int64
}

const lockSlot = -1

// claims returns what the holder presents. The order of the names keeps two sets from deadlocking.
func (h *hold) claims() ([]fenceRow, error) {
	if h == nil {
		return nil, invalid("the guard does not come from a client; in a test, use plumeriatest.FakeGuard")
	}
	// The token comes first, so that a valid hold has read it before the release (C3).
	token := int64(h.Token())
	if err := h.check(); err != nil {
		return nil, err
	} else if token == 0 {
		return nil, &Error{Name: h.name, Kind: ErrLost, Reason: "the token 0 belongs to no grant"}
	}
	if h.permit != nil {
		return []fenceRow{{h.name, int(h.permit.slot), token, token}}, nil
	}
	rows := make([]fenceRow, len(h.locks))
	for i, l := range h.locks {
		rows[i] = fenceRow{name: l.name, slot: lockSlot, seen: token}
		if h.mode(i) == Exclusive {
			rows[i].written = token
		}
	}
	return rows, nil
}

// passFences raises the row of each claim. It returns an error if a conflicting holder with a greater token has
// passed, or if the hold is invalid afterwards. The mark is the id of the transaction in PostgreSQL.
func (h *hold) passFences(ctx context.Context, tx Transaction, dialect Dialect, claims []fenceRow) (mark string, err error) {
	if dialect == MySQL {
		// The first SELECT takes the snapshot, so all rows must be locked before it.
		for _, claim := range claims {
			if _, err := tx.Exec(ctx, mysqlLock, claim.name, claim.slot); err != nil {
				return "", err
			}
		}
	}
	for _, claim := range claims {
		var stored fenceRow
		if stored, mark, err = dialect.raise(ctx, tx, claim); err != nil {
			return "", err
		}
		if stored.name != claim.name {
			return "", &Error{Name: claim.name, Kind: ErrUnsafeTransaction, Reason: fmt.Sprintf(
				"plumeria_fences treats this name and %q as equal; its column name must compare bytes", stored.name)}
		}

		// A writer conflicts with all later holders, and a reader only with later writers.
		isReader := claim.written == 0
		greatest := stored.seen
		if isReader {
			greatest = stored.written
		}
		if greatest > claim.seen && !h.session.hasAnyToken {
			return "", h.refusal(claim.name, &FenceError{Token: uint64(claim.seen), Greatest: uint64(greatest)})
		}
	}
	// A later holder can have passed the fence in a transaction that rolled back.
	return mark, h.check()
}

// refusal checks the hold after the fence has refused it. A later holder can exist only if it is invalid.
func (h *hold) refusal(name string, numbers *FenceError) error {
	loss := h.check()
	if errors.Is(loss, errSuspended) {
		loss = &Error{Name: h.name, Kind: ErrLost, Reason: "a later holder has passed the fence during its suspension"}
	}
	if loss != nil {
		return &Error{Name: name, Kind: ErrStaleToken, Reason: numbers.Error(), also: loss, inner: numbers}
	} else if h.session.isFake {
		return &Error{Name: name, Kind: ErrTokenRegressed, inner: numbers, Reason: fmt.Sprintf(
			"the fence has token %d from an earlier use, and this fake lock has token %d; "+
				"use plumeriatest.AnyToken, or choose a greater one", numbers.Greatest, numbers.Token)}
	}
	return &Error{Name: name, Kind: ErrTokenRegressed, inner: numbers, Reason: fmt.Sprintf(
		`the fence has token %d, but this lock is valid and has token %d. If the lock cluster lost its data, its `+
			`tokens started again: replace it with "lock-server restore --token-floor N", where N is the greatest `+
			`value of plumeria_fences.seen. Other causes: two clusters use this table, or an operator has just run `+
			`"lockctl force-release --now"`, numbers.Greatest, numbers.Token)}
}

// raise raises the row to the claim. The row stays locked until the end of the transaction. The result has
// the tokens of all earlier holders.
func (d Dialect) raise(ctx context.Context, tx Transaction, claim fenceRow) (stored fenceRow, mark string, err error) {
	values := []any{claim.name, claim.slot, claim.seen, claim.written}
	switch d {
	case PostgreSQL:
		err = tx.Query(ctx, postgresqlRaise, values, &stored.name, &stored.seen, &stored.written, &mark)
	case SQLite:
		if _, err = tx.Exec(ctx, sqliteRaise, values...); err == nil {
			err = tx.Query(ctx, sqliteRead, values[:2], &stored.name, &stored.seen, &stored.written)
		}
	case MySQL:
		stored, err = raiseMySQLRow(ctx, tx, claim)
	default:
		err = invalid("%d is not a value of Dialect", d)
	}
	return stored, mark, err
}

// raiseMySQLRow also finds a snapshot from an earlier read. A SELECT reads that snapshot, but an UPDATE
// reads the latest row, so the two then disagree about the number of uses.
func raiseMySQLRow(ctx context.Context, tx Transaction, claim fenceRow) (stored fenceRow, err error) {
	oldSnapshot := &Error{Name: claim.name, Kind: ErrUnsafeTransaction,
		Reason: "the transaction's snapshot lacks the writes of this lock's last holder; " +
			"acquire all locks before calling Fenced, or acquire them as one set"}
	var uses int64
	var isInnoDB bool
	err = tx.Query(ctx, mysqlRead, []any{claim.name, claim.slot},
		&stored.name, &stored.seen, &stored.written, &uses, new(any), &isInnoDB)
	if errors.Is(err, sql.ErrNoRows) {
		return stored, oldSnapshot
	} else if err != nil {
		return stored, err
	} else if !isInnoDB {
		return stored, &Error{Name: claim.name, Kind: ErrUnsafeTransaction,
			Reason: "plumeria_fences must use InnoDB, because other engines do not keep its row locked"}
	}
	rows, err := tx.Exec(ctx, mysqlRaise, claim.seen, claim.written, claim.name, claim.slot, uses)
	if err == nil && rows != 1 {
		err = oldSnapshot
	}
	return stored, err
}
