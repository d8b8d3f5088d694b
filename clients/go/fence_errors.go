package plumeria

import (
	"errors"
	"fmt"
	"regexp"
)

// Maximum number of attempts when the fence's own statements run into conflicts.
const fenceAttemptsMax = 100

// PostgreSQL's SQLSTATE for a statement that would change one row twice.
const cardinalityViolation = "21000"

// The MySQL and SQLite drivers have no common type for error codes.
var (
	mysqlConflict = regexp.MustCompile(`^Error (1020|1213)\b`)
	missingTable  = regexp.MustCompile(`^Error 1146\b|no such table`)
)

// sqlState returns the SQLSTATE of a PostgreSQL error, or "" for any other error.
func sqlState(err error) string {
	var coded interface{ SQLState() string }
	if errors.As(err, &coded) {
		return coded.SQLState()
	}
	return ""
}

func isConflict(err error) bool {
	return err != nil && (sqlState(err) == "40001" || sqlState(err) == "40P01" || mysqlConflict.MatchString(err.Error()))
}

// withMissingTableHint adds advice to the error from a fence statement if the fence table is missing.
func withMissingTableHint(err error) error {
	if sqlState(err) == "42P01" || missingTable.MatchString(err.Error()) {
		return fmt.Errorf("the plumeria_fences table was not found; create it with CreateTable, or in a migration "+
			"(cause: %w)", err)
	}
	return err
}
