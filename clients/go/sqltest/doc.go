// Package sqltest tests the SQL fence against real databases. It is a separate module so that the library does not
// depend on their drivers.
//
// The tests need lock-server in PATH or in PLUMERIA_SERVER, and a C compiler for SQLite. They start postgres, mariadbd
// and mysqld on loopback addresses, and skip any database that is not installed.
package sqltest
