// Counter increments a counter in SQLite under a fenced lock. See docs/tutorial.md.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"time"

	plumeria "example.org/plumeria/clients/go"
	_ "github.com/mattn/go-sqlite3"
)

func main() {
	if err := count(); err != nil {
		log.Fatal(err)
	}
}

func count() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, err := plumeria.Connect(ctx, plumeria.Config{})
	if err != nil {
		return err
	}
	defer client.Close()

	db, err := sql.Open("sqlite3", "tutorial.db?_busy_timeout=60000")
	if err != nil {
		return err
	}
	defer db.Close()
	database := plumeria.SQL(db, plumeria.SQLite, nil)
	if err := database.CreateTable(ctx); err != nil {
		return err
	}
	if _, err := db.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS counter AS SELECT 0 AS n"); err != nil {
		return err
	}

	var n int
	err = client.Do(ctx, "counter", func(ctx context.Context, guard *plumeria.Guard) error {
		// Fails if a later holder has been here.
		return database.Fenced(ctx, guard, func(ctx context.Context, tx *sql.Tx) error {
			if err := tx.QueryRowContext(ctx, "SELECT n FROM counter").Scan(&n); err != nil {
				return err
			}
			_, err := tx.ExecContext(ctx, "UPDATE counter SET n = ?", n+1)
			return err
		})
	})
	if err != nil {
		return err
	}
	fmt.Println("the counter is", n+1)
	return nil
}
