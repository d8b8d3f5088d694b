package plumeria

import (
	"context"
	"database/sql"
	"encoding/json"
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
	presentations, err := h.presentedRows()
	if _, isFenced := fencedTransactions.Load(tx); err == nil && !isFenced {
		err = &Error{Name: h.name, Kind: ErrUnsafeTransaction, Reason: transactionUnfenced}
	}
	if err == nil {
		_, err = h.passFences(ctx, SQLTransaction(tx), dialect, presentations)
	}
	if err != nil {
		// The original error is more useful than a rollback error.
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

// presentedRows returns the rows that the holder presents to the fence. They are sorted by name, so two lock sets
// cannot deadlock.
func (h *hold) presentedRows() ([]fenceRow, error) {
	if h == nil {
		return nil, invalid("the guard was not acquired from a client; in a test, use plumeriatest.FakeGuard")
	}
	// Read the token first, so that a successful check proves that it was read before the release (C3).
	token := int64(h.Token())
	if err := h.check(); err != nil {
		return nil, err
	} else if token == 0 {
		return nil, &Error{Name: h.name, Kind: ErrLost, isPermit: h.permit != nil,
			Reason: "the lock was released before its fencing token was read; " +
				"run the fenced transaction before you release the lock"}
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

// passFences raises the stored row for each presentation. It fails if a conflicting holder with a higher token has
// passed the fence, or if the hold is invalid afterwards. In PostgreSQL, the tag is the transaction ID.
func (h *hold) passFences(
	ctx context.Context, tx Transaction, dialect Dialect, presentations []fenceRow,
) (tag string, err error) {
	if dialect == PostgreSQL {
		tag, err = h.passInPostgreSQL(ctx, tx, presentations)
	} else {
		err = h.passRowByRow(ctx, tx, dialect, presentations)
	}
	if err != nil {
		return "", err
	}
	// A later holder may have passed the fence in a transaction that rolled back.
	return tag, h.check()
}

func (h *hold) passInPostgreSQL(ctx context.Context, tx Transaction, presentations []fenceRow) (tag string, err error) {
	rows, err := raisePostgreSQLRows(ctx, tx, presentations)
	if sqlState(err) == cardinalityViolation || err == nil && len(rows) != len(presentations) {
		return "", &Error{Name: h.name, Kind: ErrUnsafeTransaction, inner: err,
			Reason: "the plumeria_fences table treats different lock names as equal; " +
				"its name column must compare names byte by byte"}
	} else if err != nil {
		return "", err
	}
	for i, row := range rows {
		stored := fenceRow{name: row.Name, seen: row.Seen, written: row.Written}
		if err := h.checkAgainstRow(presentations[i], stored); err != nil {
			return "", err
		}
	}
	return rows[0].Mark, nil
}

func (h *hold) passRowByRow(ctx context.Context, tx Transaction, dialect Dialect, presentations []fenceRow) error {
	if dialect == MySQL {
		// The first SELECT takes the snapshot, so all rows must be locked before it.
		for _, presentation := range presentations {
			if _, err := tx.Exec(ctx, mysqlLock, presentation.name, presentation.slot); err != nil {
				return err
			}
		}
	}
	for _, presentation := range presentations {
		stored, err := dialect.raise(ctx, tx, presentation)
		if err == nil {
			err = h.checkAgainstRow(presentation, stored)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkAgainstRow returns an error if the stored row belongs to a different name, or contains a higher token from a
// conflicting holder.
func (h *hold) checkAgainstRow(presentation, stored fenceRow) error {
	if stored.name != presentation.name {
		return &Error{Name: presentation.name, Kind: ErrUnsafeTransaction, Reason: fmt.Sprintf(
			"the plumeria_fences table treats this lock name and %q as equal; "+
				"its name column must compare names byte by byte", stored.name)}
	}

	// A writer conflicts with all later holders, and a reader only with later writers.
	isReader := presentation.written == 0
	greatest := stored.seen
	if isReader {
		greatest = stored.written
	}
	if greatest > presentation.seen && !h.session.passesEveryFence {
		return h.rejectionError(presentation.name,
			&FenceError{Token: uint64(presentation.seen), Greatest: uint64(greatest)})
	}
	return nil
}

// rejectionError builds the error for a hold that the fence has rejected. There can only be a later holder if the hold
// is invalid.
func (h *hold) rejectionError(name string, numbers *FenceError) error {
	loss := h.check()
	if errors.Is(loss, errSuspended) {
		loss = &Error{Name: h.name, Kind: ErrLost, isPermit: h.permit != nil,
			Reason: "another client acquired the lock during an outage"}
	}
	if loss != nil {
		return &Error{Name: name, Kind: ErrStaleToken, alsoMatches: loss, inner: numbers,
			Reason: "the transaction was rejected because the lock has a newer holder (" + numbers.Error() + ")"}
	} else if h.session.isFake {
		return &Error{Name: name, Kind: ErrTokenRegressed, inner: numbers, Reason: fmt.Sprintf(
			"the fence has token %d from an earlier transaction, but this fake lock has token %d; "+
				"create the fake lock with plumeriatest.AnyToken, or with a higher token", numbers.Greatest, numbers.Token)}
	}
	return &Error{Name: name, Kind: ErrTokenRegressed, inner: numbers, Reason: fmt.Sprintf(
		`the database has already seen token %d, but this lock is valid and has the lower token %d. If the lock `+
			`cluster has lost its data, restore it with "lock-server restore --token-floor N", where N is the `+
			`highest value of plumeria_fences.seen. Otherwise, check whether two clusters share that table, or `+
			`someone has just run "lockctl force-release --now"`, numbers.Greatest, numbers.Token)}
}

// raisedRow is a row in the result of postgresqlRaise.
type raisedRow struct {
	Name    string `json:"name"`
	Seen    int64  `json:"seen"`
	Written int64  `json:"written"`
	Mark    string `json:"mark"`
}

// raisePostgreSQLRows raises all rows in one statement. The names in a hold are distinct, so no row changes twice.
func raisePostgreSQLRows(ctx context.Context, tx Transaction, presentations []fenceRow) (rows []raisedRow, err error) {
	var placeholders []string
	var values []any
	for _, presentation := range presentations {
		n := len(values)
		placeholders = append(placeholders, fmt.Sprintf("($%d, $%d, $%d, $%d)", n+1, n+2, n+3, n+4))
		values = append(values, presentation.name, presentation.slot, presentation.seen, presentation.written)
	}
	raise := strings.Replace(postgresqlRaise, "($1, $2, $3, $4)", strings.Join(placeholders, ", "), 1)
	if len(presentations) == 1 {
		var row raisedRow
		err = tx.Query(ctx, raise, values, &row.Name, &row.Seen, &row.Written, &row.Mark)
		return []raisedRow{row}, err
	}

	// An adapter can scan only one row.
	var text string
	err = tx.Query(ctx, "WITH raised AS ("+raise+") SELECT CAST(json_agg(raised) AS TEXT) FROM raised", values, &text)
	if err == nil {
		err = json.Unmarshal([]byte(text), &rows)
	}
	return rows, err
}

// raise raises the stored tokens to the presented ones in SQLite or MySQL. The row stays locked until the transaction
// ends. The result reflects the tokens of all earlier holders.
func (d Dialect) raise(ctx context.Context, tx Transaction, presentation fenceRow) (stored fenceRow, err error) {
	values := []any{presentation.name, presentation.slot, presentation.seen, presentation.written}
	switch d {
	case SQLite:
		if _, err = tx.Exec(ctx, sqliteRaise, values...); err == nil {
			err = tx.Query(ctx, sqliteRead, values[:2], &stored.name, &stored.seen, &stored.written)
		}
	case MySQL:
		stored, err = raiseMySQLRow(ctx, tx, presentation)
	default:
		err = invalid("the dialect must be PostgreSQL, MySQL or SQLite, not %d", d)
	}
	return stored, err
}

// raiseMySQLRow also detects an outdated snapshot from an earlier read. A SELECT reads that snapshot while an UPDATE
// reads the latest row, so the two disagree about the uses column.
func raiseMySQLRow(ctx context.Context, tx Transaction, presentation fenceRow) (stored fenceRow, err error) {
	oldSnapshot := &Error{Name: presentation.name, Kind: ErrUnsafeTransaction,
		Reason: "the transaction's snapshot is missing the previous holder's writes; " +
			"acquire all locks before calling Fenced, or acquire them together as a lock set"}
	var uses int64
	var isInnoDB bool
	err = tx.Query(ctx, mysqlRead, []any{presentation.name, presentation.slot},
		&stored.name, &stored.seen, &stored.written, &uses, new(any), &isInnoDB)
	if errors.Is(err, sql.ErrNoRows) {
		return stored, oldSnapshot
	} else if err != nil {
		return stored, err
	} else if !isInnoDB {
		return stored, &Error{Name: presentation.name, Kind: ErrUnsafeTransaction,
			Reason: "plumeria_fences must use InnoDB, because other engines do not keep its row locked"}
	}
	rows, err := tx.Exec(ctx, mysqlRaise,
		presentation.seen, presentation.written, presentation.name, presentation.slot, uses)
	if err == nil && rows != 1 {
		err = oldSnapshot
	}
	return stored, err
}
