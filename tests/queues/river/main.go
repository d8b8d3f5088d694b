// Command river runs the example in shipping.go like shop.py. Without arguments, it is the worker.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/pgxfence"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

var (
	locks  *plumeria.Client
	orders plumeria.Database[pgx.Tx]
	queue  *river.Client[pgx.Tx]
	copies int
)

// Shipment is the job.
type Shipment struct {
	Order  int
	Ticket string
}

// Kind names the job for River.
func (Shipment) Kind() string { return "ship" }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx, lease := context.Background(), must(time.ParseDuration(os.Getenv("LEASE_SECONDS")+"s"))
	locks = must(plumeria.Connect(ctx, plumeria.Config{Lease: lease, Strict: true}))
	defer locks.Close()
	pool := must(pgxpool.New(ctx, os.Getenv("DATABASE_URL")))
	orders = pgxfence.New(pool, pgx.TxOptions{})
	must(must(rivermigrate.New(riverpgxv5.New(pool), nil)).Migrate(ctx, rivermigrate.DirectionUp, nil))
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(ctx context.Context, job *river.Job[Shipment]) error {
		return shipOrder(ctx, job.Args)
	}))
	queues := map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 2}}
	queue = must(river.NewClient(riverpgxv5.New(pool), &river.Config{Queues: queues, Workers: workers}))
	if len(os.Args) == 1 {
		must(0, queue.Start(ctx))
		select {}
	}
	var order int
	must(fmt.Sscan(os.Args[1]+" "+os.Args[3], &order, &copies))
	queueTime = must(time.ParseDuration(os.Args[2] + "s"))
	must(0, startShipping(ctx, order))
}

func record(kind string, order int) {
	file := must(os.OpenFile(kind+".events", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600))
	defer file.Close()
	must(fmt.Fprintln(file, order, 0, 0))
}

func enqueue(ctx context.Context, tx pgx.Tx, job Shipment) error {
	for range max(copies, 1) {
		must(queue.InsertTx(ctx, tx, job, nil))
	}
	if copies == 0 {
		return errors.New("the enqueue has failed")
	}
	return nil
}

func markWanted(ctx context.Context, tx pgx.Tx, order int) error {
	_, err := tx.Exec(ctx, "INSERT INTO wanted VALUES ($1)", order)
	return err
}

func isWantedAndNotDone(ctx context.Context, guard *plumeria.Guard, order int) (isDue bool, err error) {
	record(map[bool]string{true: "claimed", false: "waited"}[guard.IsClaimed()], order)
	err = orders.Fenced(ctx, guard, func(ctx context.Context, tx pgx.Tx) error {
		return tx.QueryRow(ctx, "SELECT COUNT(*) > 0 FROM wanted WHERE id = $1 AND done = 0", order).Scan(&isDue)
	})
	return isDue, err
}

func ship(_ context.Context, order int) error {
	record("shipping", order)
	for _, err := os.Stat(fmt.Sprint("slow-", order)); err == nil; _, err = os.Stat(fmt.Sprint("slow-", order)) {
		time.Sleep(100 * time.Millisecond)
	}
	if os.Remove(fmt.Sprint("fail-", order)) == nil {
		return errors.New("the carrier is busy")
	}
	return nil
}

func markDone(ctx context.Context, guard *plumeria.Guard, order int) error {
	return orders.Fenced(ctx, guard, func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "UPDATE wanted SET done = done + 1 WHERE id = $1", order)
		return err
	})
}
