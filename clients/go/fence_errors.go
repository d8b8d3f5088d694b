package plumeria

import (
	"errors"
	"fmt"
	"regexp"
)

// Most attempts of a fenced transaction whose own statements meet conflicts.
const fenceAttemptsMax = 100

// PostgreSQL's SQLSTATE for a statement that would change one row twice.
const cardinalityViolation = "21000"

// The drivers for MySQL and SQLite have no common type for error codes.
var (
	mysqlConflict = regexp.MustCompile(`^Error (1020|1213)\b`)
	missingTable  = regexp.MustCompile(`^Error 1146\b|no such table`)
)

// sqlState returns the code of an error of PostgreSQL, and otherwise an empty text.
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

// withTableRemedy takes the error of a statement of the fence.
func withTableRemedy(err error) error {
	if sqlState(err) == "42P01" || missingTable.MatchString(err.Error()) {
		return fmt.Errorf("the plumeria_fences table was not found; create it with CreateTable, or in a migration "+
			"(cause: %w)", err)
	}
	return err
}
