// Shards shares shards among all running copies of this program. See docs/guides/shards.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	plumeria "example.org/plumeria/clients/go"
)

const prefix, workers, count = "crawler/", "crawler/workers", 12

// Replace this with your own work, and fence its writes with guard. It runs until ctx ends.
func work(ctx context.Context, guard *plumeria.Guard) error {
	fmt.Println(os.Getpid(), "starts", guard.Name(), "with token", guard.Token())
	<-ctx.Done()
	fmt.Println(os.Getpid(), "stops", guard.Name())
	return nil
}

type shard struct {
	name string
	ctx  context.Context
	stop context.CancelFunc
}

func balance(ctx context.Context, client *plumeria.Client, me *plumeria.Guard) error {
	id := fmt.Sprintf("%x", rand.Uint64())
	if err := me.Publish(ctx, id); err != nil {
		return err
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stopAll := context.WithCancel(ctx)
	defer stopAll()
	var owned []shard
	for watch := client.Watch(prefix); ctx.Err() == nil; {
		round, endRound := context.WithTimeout(ctx, 250*time.Millisecond)
		_, err := watch.Next(round)
		for err == nil && round.Err() == nil {
			_, err = watch.Next(round)
		}
		if endRound(); round.Err() != context.DeadlineExceeded {
			return err
		}

		// Older workers get the remainder, so a newcomer raises no other worker's share.
		all := watch.Lock(workers).Holders
		share := 0
		if rank := slices.IndexFunc(all, func(it plumeria.Holder) bool { return it.Value == id }); rank >= 0 {
			share = (count + len(all) - 1 - rank) / len(all)
		}
		owned = slices.DeleteFunc(owned, func(it shard) bool { return it.ctx.Err() != nil })
		for _, surplus := range owned[min(share, len(owned)):] {
			surplus.stop()
		}
		for _, number := range rand.Perm(count) {
			name := fmt.Sprint(prefix, "shards/", number)
			isOwn := func(it shard) bool { return it.name == name }
			if len(owned) < share && len(watch.Lock(name).Holders) == 0 && !slices.ContainsFunc(owned, isOwn) {
				ctx, stop := context.WithCancel(ctx)
				owned = append(owned, shard{name, ctx, stop})
				running.Go(func() {
					defer stop()
					err := client.Do(ctx, name, work, plumeria.MaxWait(0), plumeria.NeverCache)
					if ctx.Err() == nil && !errors.Is(err, plumeria.ErrInUse) { // Another worker may have been faster.
						log.Print(name, " has stopped: ", err)
					}
				})
			}
		}
	}
	return nil
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	client, err := plumeria.Connect(ctx, plumeria.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	takePart := func(ctx context.Context, me *plumeria.Guard) error { return balance(ctx, client, me) }
	for ctx.Err() == nil {
		if err := client.Do(ctx, workers, takePart, plumeria.Shared, plumeria.NeverCache); ctx.Err() == nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}
