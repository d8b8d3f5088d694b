package plumeria

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
)

// Dialect is the SQL of a database. A transaction of database/sql does not reveal it.
type Dialect uint8

// The dialects.
const (
	PostgreSQL Dialect = iota + 1
	// MySQL also stands for MariaDB.
	MySQL
	// SQLite needs version 3.35 or newer.
	SQLite
)

// FenceTable returns the statement that creates the table plumeria_fences. Run it once, or put it into a
// migration. The libraries of all languages share this table.
func (d Dialect) FenceTable() string {
	if d == MySQL {
		return `CREATE TABLE IF NOT EXISTS plumeria_fences (name VARBINARY(255) NOT NULL, slot INTEGER NOT NULL,
seen BIGINT NOT NULL, written BIGINT NOT NULL, uses BIGINT NOT NULL, PRIMARY KEY (name, slot)) ENGINE=InnoDB`
	}
	return `CREATE TABLE IF NOT EXISTS plumeria_fences (name TEXT NOT NULL, slot INTEGER NOT NULL,
seen BIGINT NOT NULL, written BIGINT NOT NULL, PRIMARY KEY (name, slot))`
}

// FenceError has the numbers of a refusal. Get it with [errors.As] from an error that matches
// [ErrStaleToken] or [ErrTokenRegressed].
type FenceError struct {
	// Token of the refused holder.
	Token uint64
	// Greatest token of a conflicting holder that has passed the fence.
	Greatest uint64
}

func (e *FenceError) Error() string {
	return fmt.Sprintf("the fence has token %d, and this holder has token %d", e.Greatest, e.Token)
}

// Fence keeps earlier holders out of the database. Call it first in each transaction, before any read.
// The database needs the table of [Dialect.FenceTable]. The guard of a lock set passes
// the fence of each of its locks.
//
// After an error, Fence has rolled the transaction back. The error is that of the database, that of Err
// if the guard was invalid, or it matches one of these:
//
//   - [ErrStaleToken] and [ErrLost]: a later holder has passed the fence.
//   - [ErrTokenRegressed]: the fence has a greater token although the guard is valid.
//   - [ErrUnsafeTransaction]: the transaction has read before the call, or the table is wrong.
func (h *hold) Fence(ctx context.Context, tx *sql.Tx, dialect Dialect) error {
	err := h.passFences(ctx, tx, dialect)
	if err != nil {
		// The first error says more than a failed rollback.
		_ = tx.Rollback()
	}
	return err
}

// Fence is like [Guard.Fence] for the writes of a revoke hook.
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
func (h *hold) claims() []fenceRow {
	token := int64(h.Token())
	if h.permit != nil {
		return []fenceRow{{h.name, h.permit.user.slot, token, token}}
	}
	rows := make([]fenceRow, len(h.locks))
	for i, l := range h.locks {
		rows[i] = fenceRow{name: l.name, slot: lockSlot, seen: token}
		if h.mode(i) == Exclusive {
			rows[i].written = token
		}
	}
	return rows
}

func (h *hold) passFences(ctx context.Context, tx *sql.Tx, dialect Dialect) error {
	// The token comes first: a token that is read after the release may be shared (C3).
	claims := h.claims()
	if err := h.Err(); err != nil {
		return err
	}
	if dialect == MySQL {
		// The first SELECT takes the snapshot, so all rows must be locked before it.
		for _, claim := range claims {
			if _, err := tx.ExecContext(ctx, lockInMySQL, claim.name, claim.slot); err != nil {
				return err
			}
		}
	}
	for _, claim := range claims {
		stored, err := dialect.raise(ctx, tx, claim)
		if err != nil {
			return err
		}
		if stored.name != claim.name {
			return &Error{Name: claim.name, Kind: ErrUnsafeTransaction, Reason: fmt.Sprintf(
				"plumeria_fences treats this name and %q as equal; its column name must compare bytes", stored.name)}
		}
		greatest := stored.seen
		if claim.written == 0 {
			greatest = stored.written
		}
		if greatest > claim.seen {
			return h.refusal(claim.name, &FenceError{Token: h.token, Greatest: uint64(greatest)})
		}
	}
	return nil
}

// refusal checks the hold after the fence has refused it. A later holder can exist only if it is invalid.
func (h *hold) refusal(name string, numbers *FenceError) error {
	if loss := h.Err(); loss != nil {
		return &Error{Name: name, Kind: ErrStaleToken, Reason: numbers.Error(), also: loss, inner: numbers}
	}
	return &Error{Name: name, Kind: ErrTokenRegressed, inner: numbers, Reason: fmt.Sprintf(
		`the fence has token %d, but this lock is valid and has token %d. If the lock cluster lost its data, its `+
			`tokens started again: replace it with "lock-server restore --token-floor N", where N is the greatest `+
			`value of plumeria_fences.seen. Other causes: two clusters use this table, or an operator has just run `+
			`"lockctl force-release --now"`, numbers.Greatest, numbers.Token)}
}

const (
	upsertInPostgreSQL = `INSERT INTO plumeria_fences AS f (name, slot, seen, written) VALUES ($1, $2, $3, $4)
ON CONFLICT (name, slot) DO UPDATE SET seen = GREATEST(f.seen, excluded.seen),
written = GREATEST(f.written, excluded.written) RETURNING name, seen, written`
	upsertInSQLite = `INSERT INTO plumeria_fences AS f (name, slot, seen, written) VALUES (?, ?, ?, ?)
ON CONFLICT (name, slot) DO UPDATE SET seen = MAX(f.seen, excluded.seen),
written = MAX(f.written, excluded.written) RETURNING name, seen, written`

	lockInMySQL = `INSERT INTO plumeria_fences (name, slot, seen, written, uses) VALUES (?, ?, 0, 0, 0)
ON DUPLICATE KEY UPDATE slot = slot`
	readInMySQL = `SELECT name, seen, written, uses, (SELECT COUNT(*) FROM information_schema.tables WHERE engine = 'InnoDB'
AND table_schema = DATABASE() AND table_name = 'plumeria_fences') FROM plumeria_fences WHERE name = ? AND slot = ?`
	raiseInMySQL = `UPDATE plumeria_fences SET seen = GREATEST(seen, ?), written = GREATEST(written, ?), uses = uses + 1
WHERE name = ? AND slot = ? AND uses = ?`
)

// raise raises the row to the claim. The row stays locked until the end of the transaction. The result has
// the tokens of all earlier holders.
func (d Dialect) raise(ctx context.Context, tx *sql.Tx, claim fenceRow) (stored fenceRow, err error) {
	upsert := upsertInPostgreSQL
	switch d {
	case PostgreSQL:
	case SQLite:
		upsert = upsertInSQLite
	case MySQL:
		return raiseMySQLRow(ctx, tx, claim)
	default:
		return stored, invalid("%d is not a value of Dialect", d)
	}
	row := tx.QueryRowContext(ctx, upsert, claim.name, claim.slot, claim.seen, claim.written)
	err = row.Scan(&stored.name, &stored.seen, &stored.written)
	return stored, err
}

// raiseMySQLRow also finds a snapshot from an earlier read. A SELECT reads that snapshot, but an UPDATE
// reads the latest row, so the two then disagree about the number of uses.
func raiseMySQLRow(ctx context.Context, tx *sql.Tx, claim fenceRow) (stored fenceRow, err error) {
	oldSnapshot := &Error{Name: claim.name, Kind: ErrUnsafeTransaction,
		Reason: "it has read before the fence, and does not see the writes of the last holder; call Fence first"}
	var uses int64
	var isInnoDB bool
	row := tx.QueryRowContext(ctx, readInMySQL, claim.name, claim.slot)
	err = row.Scan(&stored.name, &stored.seen, &stored.written, &uses, &isInnoDB)
	if errors.Is(err, sql.ErrNoRows) {
		return stored, oldSnapshot
	} else if err != nil {
		return stored, err
	} else if !isInnoDB {
		return stored, &Error{Name: claim.name, Kind: ErrUnsafeTransaction,
			Reason: "plumeria_fences must use InnoDB, because other engines do not keep its row locked"}
	}
	result, err := tx.ExecContext(ctx, raiseInMySQL, claim.seen, claim.written, claim.name, claim.slot, uses)
	if err != nil {
		return stored, err
	}
	rows, err := result.RowsAffected()
	if err == nil && rows != 1 {
		err = oldSnapshot
	}
	return stored, err
}
