// The sender and worker of docs/guides/background-jobs.md, for River. main.go has the helpers.

package main

import (
	"context"
	"fmt"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"github.com/jackc/pgx/v5"
)

var queueTime = 10 * time.Minute

func startShipping(ctx context.Context, order int) error {
	return locks.Do(ctx, fmt.Sprint("orders/", order), func(ctx context.Context, guard *plumeria.Guard) error {
		return orders.Fenced(ctx, guard, func(ctx context.Context, tx pgx.Tx) error {
			if err := markWanted(ctx, tx, order); err != nil {
				return err
			}
			ticket, err := guard.Transfer(queueTime)
			if err != nil {
				return err
			}
			if err = enqueue(ctx, tx, Shipment{order, ticket}); err != nil {
				_, _ = locks.CancelTicket(context.WithoutCancel(ctx), ticket)
			}
			return err
		})
	}, plumeria.MaxWait(0))
}

func shipOrder(ctx context.Context, job Shipment) error {
	return locks.Do(ctx, fmt.Sprint("orders/", job.Order), func(ctx context.Context, guard *plumeria.Guard) error {
		if isDue, err := isWantedAndNotDone(ctx, guard, job.Order); err != nil || !isDue {
			return err
		} else if err := ship(ctx, job.Order); err != nil {
			return err
		}
		return markDone(ctx, guard, job.Order)
	}, plumeria.Ticket(job.Ticket))
}
