// Driver executes the scenarios in tests/fencing, line by line. Its argument selects the adapter.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"github.com/jackc/pgx/v5"
)

// handle is a pool, a connection or a transaction.
type handle interface {
	write(balance string) error
	exec(statement string) error
	finish(commits bool) error
	enclose() (handle, error)
	// transact runs a plain or nested transaction.
	transact(body func(handle) error) error
	query(statement string) (rows, error)
	database(level string) database
	// fence calls Guard.Fence in this transaction.
	fence() error
}

type rows interface {
	Next() bool
	Scan(...any) error
	Err() error
}

var (
	guard *plumeria.Guard
	kept  func() error
	input = bufio.NewScanner(os.Stdin)
	// The pool or connection.
	root handle
	// Goroutines that outlive their transaction.
	abandoned sync.WaitGroup
	// The "cancel" line cancels this context. It is replaced after the fenced transaction ends.
	ctx, cancel = context.WithCancel(context.Background())
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	client := must(plumeria.Connect(context.Background(), plumeria.Config{}))
	defer client.Close()
	strict := must(plumeria.Connect(context.Background(), plumeria.Config{Strict: true}))
	defer strict.Close()
	var current handle
	disconnect := func() {}
	for input.Scan() {
		verb, argument, _ := strings.Cut(input.Text(), " ")
		answer := "ok"
		err := error(nil)
		switch verb {
		case "reset":
			if current != root {
				_ = current.finish(false)
			}
			disconnect()
			root, disconnect = connect(os.Args[1])
			current = root
		case "lock":
			guard, err = client.Acquire(ctx, argument)
		case "strict":
			guard, err = strict.Acquire(ctx, argument)
		case "unlock":
			if guard != nil {
				_ = guard.Release()
			}
		case "enclose":
			current, err = root.enclose()
		case "commit", "rollback":
			if current != root {
				err, current = current.finish(verb == "commit"), root
			}
		case "plain":
			err = current.transact(runBody)
		case "test":
			current = root.database("").rolledBack()
		case "create":
			if argument == "" {
				err = current.database("").CreateTable(ctx)
			} else {
				err = current.database("").CreateTableIn(ctx, argument)
			}
		case "set":
			locks := map[string]plumeria.Mode{argument + "/a": plumeria.Exclusive, argument + "/b": plumeria.Shared}
			err = client.DoAll(ctx, locks, func(_ context.Context, set *plumeria.Guard) error {
				return current.database("").fenced(set)
			})
		case "all":
			locks := map[string]plumeria.Mode{}
			for name := range strings.FieldsSeq(argument) {
				locks[name] = plumeria.Exclusive
			}
			err = client.DoAll(ctx, locks, func(_ context.Context, set *plumeria.Guard) error {
				return current.database("").fenced(set)
			})
		case "permit":
			err = client.Semaphore(argument, 1).Do(ctx, func(_ context.Context, permit *plumeria.Permit) error {
				return current.database("").fenced(permit)
			})
		case "begin":
			err = current.database(argument).fenced(guard)
			abandoned.Wait()
			if ctx.Err() != nil {
				ctx, cancel = context.WithCancel(context.Background())
			}
		default:
			answer, err = statement(current, verb, argument)
		}
		if err != nil {
			answer = describe(err)
		}
		fmt.Println(answer)
	}
}

func runBody(tx handle) error {
	fmt.Println("ok")
	for input.Scan() {
		verb, argument, _ := strings.Cut(input.Text(), " ")
		switch verb {
		case "end":
			return nil
		case "throw":
			return errors.New("thrown")
		case "cancel":
			cancel()
			return nil
		case "traffic":
			var users sync.WaitGroup
			for i := 0; i < 10 && hasPool(); i++ {
				users.Go(func() { _ = root.exec("SELECT 1") })
			}
			users.Wait()
			fmt.Println("ok")
			continue
		case "abandon":
			abandoned.Go(func() {
				for range 5 {
					_ = tx.exec(argument)
					time.Sleep(20 * time.Millisecond)
				}
			})
			return errors.New("thrown")
		}
		answer, err := statement(tx, verb, argument)
		if err != nil {
			return err
		}
		fmt.Println(answer)
	}
	return errors.New("the input has ended")
}

func hasPool() bool { return os.Args[1] != "pgx" }

func statement(db handle, verb, argument string) (string, error) {
	switch verb {
	case "read":
		return statement(db, "stream", readBalance)
	case "write":
		return "ok", db.write(argument)
	case "sql":
		return "ok", db.exec(argument)
	case "fence":
		return "ok", db.fence()
	case "nest":
		_ = db.transact(runBody)
		return "ok", nil
	case "branch":
		done := make(chan error)
		go db.transact(func(tx handle) error { done <- tx.exec(argument); select {} })
		return "ok", <-done
	case "start":
		go db.exec(argument)
		return "ok", nil
	case "copy":
		stalled := pgx.CopyFromFunc(func() ([]any, error) { select {} })
		go db.(pgxHandle).db.(pgx.Tx).CopyFrom(ctx, pgx.Identifier{"numbers"}, []string{"n"}, stalled)
		return "ok", nil
	case "keep":
		kept = func() error { return db.exec(argument) }
		return "ok", nil
	case "kept":
		return "ok", kept()
	case "stream", "cursor":
		var sum, n int64
		rows, err := db.query(argument)
		for ; err == nil && rows.Next() && verb == "stream"; sum += n {
			err = rows.Scan(&n)
		}
		if err == nil {
			err = rows.Err()
		}
		return fmt.Sprint("ok ", sum), err
	case "try":
		_ = db.exec(argument)
		return "ok", nil
	case "commit", "rollback":
		return "ok", db.finish(verb == "commit")
	}
	return "", fmt.Errorf("unknown line %q", verb)
}

func describe(err error) string {
	kind := "other"
	switch {
	case err == errors.ErrUnsupported:
		return "unsupported"
	case errors.Is(err, plumeria.ErrLost), errors.Is(err, plumeria.ErrReleased):
		kind = "lost"
	case errors.Is(err, plumeria.ErrTokenRegressed):
		kind = "regressed"
	case errors.Is(err, plumeria.ErrUnsafeTransaction):
		kind = "unsafe"
	}
	return "error " + kind + " " + strings.ReplaceAll(err.Error(), "\n", " ")
}
