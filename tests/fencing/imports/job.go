// The import in Go. It is built in the module of clients/go/sqltest.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	plumeria "example.org/plumeria/clients/go"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func must[T any](value T, err error) T {
	if errors.Is(err, plumeria.ErrLost) {
		fmt.Println(err)
		os.Exit(76)
	} else if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	name, lease, grace := os.Args[1], must(time.ParseDuration(os.Args[2]+"ms")), must(time.ParseDuration(os.Args[3]+"ms"))
	db := plumeria.SQL(must(sql.Open("pgx", os.Getenv("DATABASE_URL")+"?sslmode=disable")), plumeria.PostgreSQL, nil)
	load := func(ctx context.Context, run plumeria.Run) error {
		for parts := bufio.NewScanner(os.Stdin); parts.Scan(); {
			err := db.Fenced(ctx, run.Guard, func(ctx context.Context, tx *sql.Tx) error {
				_, err := tx.ExecContext(ctx, "INSERT INTO parts VALUES ($1, $2, $3)", name, parts.Text(), run.Guard.Token())
				return err
			})
			if err != nil {
				return err
			}
		}
		return nil
	}

	fmt.Println("calling")
	connecting, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	client := must(plumeria.Connect(connecting, plumeria.Config{Lease: lease}))
	defer client.Close()
	yearly := plumeria.Schedule{Period: 366 * 24 * time.Hour, RetryAfterFailure: true}
	must(client.RunOnceWith(context.Background(), name, yearly, load, plumeria.OutageGrace(grace)))
}
