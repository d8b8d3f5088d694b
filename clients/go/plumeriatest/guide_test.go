package plumeriatest_test

import (
	"context"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/internal/checkout"
	"example.org/plumeria/clients/go/plumeriatest"
)

func TestEachSampleOfTheGuideIsPartOfATest(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return strings.ReplaceAll(string(text), "\t", "")
	}
	tests := read("guide_test.go") + read("guard_test.go") + read("adapter_test.go") +
		read("../sqltest/fence_test.go") + read("../sqltest/rolled_back_test.go") +
		read("../plumeriaotel/plumeriaotel_test.go")
	for _, sample := range checkout.Samples("docs/clients/go.md") {
		// Another test runs the complete examples.
		if !strings.HasPrefix(sample, "package main") && !strings.Contains(tests, strings.ReplaceAll(sample, "\t", "")) {
			t.Errorf("no test has this sample:\n%s", sample)
		}
	}
}

func TestTheSamplesForSemaphoresAndJobs(t *testing.T) {
	client, ctx := plumeriatest.Start(t, 1).Connect(t, plumeria.Config{}), context.Background()
	calls := 0
	encode := func(context.Context, int) error { calls++; return nil }
	writeReport := func(context.Context, time.Time) error { calls++; return nil }

	err := client.Semaphore("encode", 3).Do(ctx, func(ctx context.Context, permit *plumeria.Permit) error {
		return encode(ctx, permit.Slot())
	})
	if err != nil {
		t.Fatal(err)
	}
	once, err := client.RunOnce(ctx, "report", plumeria.Schedule{Period: time.Hour},
		func(ctx context.Context, run plumeria.Run) error { return writeReport(ctx, run.Period.Start) })
	if err != nil || !once.Ran || calls != 2 {
		t.Fatal(once, err, calls)
	}
}

func lead(ctx context.Context, client *plumeria.Client, address string, serve func(context.Context) error) {
	for ctx.Err() == nil {
		log.Print(client.Do(ctx, "leader", func(ctx context.Context, guard *plumeria.Guard) error {
			if err := guard.Publish(ctx, address); err != nil {
				return err
			}
			return serve(ctx)
		}))
		time.Sleep(100 * time.Millisecond)
	}
}

func follow(ctx context.Context, client *plumeria.Client, useLeader func(string)) error {
	for watch := client.WatchLock("leader"); ; {
		if _, err := watch.Next(ctx); err != nil {
			return err
		}
		useLeader(watch.Lock("leader").Value())
	}
}

func TestTheSamplesForLeaders(t *testing.T) {
	client := plumeriatest.Start(t, 1).Connect(t, plumeria.Config{})
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	go lead(ctx, client, "10.0.0.1:80", func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	})
	err := follow(ctx, client, func(address string) {
		if address == "10.0.0.1:80" {
			cancel()
		}
	})
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
}

func startJob(ctx context.Context, client *plumeria.Client, enqueue func(context.Context, string) error) error {
	return client.Do(ctx, "orders/42", func(ctx context.Context, guard *plumeria.Guard) error {
		ticket, err := guard.Transfer(10 * time.Minute)
		if err != nil {
			return err
		}
		return enqueue(ctx, ticket)
	})
}

func TestTheSamplesForTransfers(t *testing.T) {
	client := plumeriatest.Start(t, 1).Connect(t, plumeria.Config{})
	var claims []bool
	shipUnlessDone := func(_ context.Context, guard *plumeria.Guard) error {
		claims = append(claims, guard.IsClaimed())
		return nil
	}
	deliver := func(ctx context.Context, ticket string) error {
		return client.Do(ctx, "orders/42", shipUnlessDone, plumeria.Ticket(ticket))
	}
	err := startJob(context.Background(), client, func(ctx context.Context, ticket string) error {
		if err := deliver(ctx, ticket); err != nil {
			return err
		}
		return deliver(ctx, ticket)
	})
	if err != nil || len(claims) != 2 || !claims[0] || claims[1] {
		t.Fatal(err, claims)
	}
}

func TestTheSampleForOutages(t *testing.T) {
	client, ctx := plumeriatest.Start(t, 1).Connect(t, plumeria.Config{}), context.Background()
	parts, calls := []string{"a", "b"}, 0
	load := func(context.Context, string) error { calls++; return nil }

	err := client.Do(ctx, "import", func(ctx context.Context, guard *plumeria.Guard) error {
		for _, part := range parts {
			if err := guard.Confirm(ctx); err != nil {
				return err
			}
			if err := load(ctx, part); err != nil {
				return err
			}
		}
		return nil
	}, plumeria.OutageGrace(5*time.Minute))
	if err != nil || calls != 2 {
		t.Fatal(err, calls)
	}
}

func TestAStreamedAnswerHasItsLockUntilADisconnect(t *testing.T) {
	client, chat := plumeriatest.Start(t, 1).Connect(t, plumeria.Config{}), "7"
	answer := func(ctx context.Context, send func(string) error) error {
		send("part")
		<-ctx.Done()
		return ctx.Err()
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := client.Do(r.Context(), "chats/"+chat, func(ctx context.Context, _ *plumeria.Guard) error {
			return answer(ctx, func(part string) error {
				_, err := io.WriteString(w, part)
				w.(http.Flusher).Flush()
				return err
			})
		}, plumeria.MaxWait(20*time.Second))
		if errors.Is(err, plumeria.ErrNotStarted) {
			http.Error(w, "try again", http.StatusServiceUnavailable)
		} else if err != nil {
			panic(http.ErrAbortHandler) // The caller sees a broken stream.
		}
	}))
	defer server.Close()
	for range 2 {
		response, err := server.Client().Get(server.URL)
		if err != nil || response.StatusCode != http.StatusOK {
			t.Fatal(response, err)
		}
		if _, err := client.TryAcquire(context.Background(), "chats/7"); !errors.Is(err, plumeria.ErrInUse) {
			t.Error("the stream has no lock: ", err)
		}
		response.Body.Close()
	}
}

func TestLoss(t *testing.T) {
	cluster := plumeriatest.Start(t, 1)
	client := cluster.Connect(t, plumeria.Config{Strict: true})
	err := client.Do(context.Background(), "orders/42", func(context.Context, *plumeria.Guard) error {
		cluster.LoseLocks(t, client)
		return nil
	})
	if !errors.Is(err, plumeria.ErrLost) {
		t.Fatal(err)
	}
}
