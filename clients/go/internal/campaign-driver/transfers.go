package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	plumeria "example.org/plumeria/clients/go"
)

func (d *driver) transfer(id string, within time.Duration) (string, error) {
	value, _ := d.held.Load(id)
	guard, isGuard := value.(interface {
		Transfer(time.Duration) (string, error)
	})
	if !isGuard {
		return "", errors.New("no guard has the id " + id)
	}
	ticket, err := guard.Transfer(within)
	if errors.Is(err, plumeria.ErrTransferUnknown) {
		return fmt.Sprint("unknown ", ticket, " ", err), nil
	}
	return "ticket " + ticket, err
}

func (d *driver) claim(id, digits string) (string, error) {
	ticket, err := hex.DecodeString(digits)
	if err != nil {
		return "", err
	}
	guard, err := d.client.Claim(context.Background(), string(ticket), d.options()...)
	if errors.Is(err, plumeria.ErrTicketSpent) {
		return "spent", nil
	} else if err != nil {
		return "", err
	}
	d.held.Store(id, guard)
	return fmt.Sprint("granted ", guard.Token()), nil
}

func (d *driver) acquireWithTicket(id, name string, timeout time.Duration, ticket string) (string, error) {
	ctx := context.Background()
	acquire := d.client.Acquire
	if timeout == 0 {
		acquire = d.client.TryAcquire
	} else if timeout > 0 {
		limited, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		ctx = limited
	}
	guard, err := acquire(ctx, name, append(d.options(), plumeria.Ticket(ticket))...)
	if err != nil {
		return "", err
	}
	d.held.Store(id, guard)
	return fmt.Sprint("granted ", guard.Token(), " ", guard.IsClaimed()), nil
}
