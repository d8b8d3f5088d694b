package plumeria

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"example.org/plumeria/clients/go/internal/wire"
)

// When MaxWait expires, the error identifies the holder. By then, the waiter has already left its queues (C7). The
// lookup is best effort, so any failure leaves the error unchanged.

const (
	// Minimum MaxWait that triggers a lookup. Each lookup costs an op, and a caller with a shorter wait is polling or
	// shedding load.
	lookupWaitMin = 50 * time.Millisecond
	// Maximum time that a lookup may delay the error. It is also capped at MaxWait.
	lookupMax = 250 * time.Millisecond
	// Maximum number of concurrent lookups per client. Each reads a whole queue, and thousands of waits can time out
	// together.
	lookupsMax = 16
)

// blockers are the other sessions that keep a lock or semaphore from the caller, oldest first. The caller's own session
// is omitted, because it may still be listed with a grant that raced with the cancellation, or is merely cached.
type blockers struct {
	holders []wire.Process
	// The name of the lock they hold, if the caller requested a lock set.
	lockOfSet string
}

// withHolder adds the holder to the error if MaxWait has expired. ctx is the caller's own context.
func (c *Client) withHolder(ctx context.Context, o options, err error,
	find func(context.Context, *session) (blockers, error)) error {
	own, isOwn := err.(*Error)
	if !isOwn || o.maxWait < lookupWaitMin || o.isTry || !errors.Is(err, ErrInUse) || ctx.Err() != nil {
		return err
	}
	s := c.current.Load()
	if s == nil || s.isListingDenied.Load() {
		return err
	}
	defer c.holderLookups.Add(-1)
	if c.holderLookups.Add(1) > lookupsMax {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, min(o.maxWait, lookupMax))
	defer cancel()
	found, failure := find(limited, s)
	if errors.Is(failure, ErrDenied) {
		s.isListingDenied.Store(true)
	}
	if len(found.holders) == 0 {
		return err
	}
	named := *own
	named.Holder = new(Process(found.holders[0]))
	named.Reason += "; " + found.String()
	return &named
}

func (b blockers) String() string {
	ofLock := ""
	if b.lockOfSet != "" {
		ofLock = fmt.Sprintf(" of %q", b.lockOfSet)
	}
	subject := "the holder" + ofLock + " is"
	if len(b.holders) > 1 {
		subject = "the holders" + ofLock + " include"
	}
	first := b.holders[0]
	return fmt.Sprintf("%s %s (host %s, pid %d)", subject, oneLine(first.Client), oneLine(first.Host), first.PID)
}

// oneLine replaces control characters in a name chosen by another client.
func oneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return '?'
		}
		return r
	}, text)
}

func (s *session) blockersOfLocks(ctx context.Context, wanted []wantedLock) (blockers, error) {
	var found blockers
	for _, one := range wanted {
		lock, err := s.readLock(ctx, one.name)
		if err != nil {
			return found, err
		}
		for _, holder := range lock.Holders {
			if holder.Session != s.id && (one.mode == Exclusive || holder.Mode == wire.Exclusive) {
				found.holders = append(found.holders, holder.Process)
			}
		}
		if len(found.holders) > 0 {
			if len(wanted) > 1 {
				found.lockOfSet = one.name
			}
			break
		}
	}
	return found, nil
}

func (s *session) blockersOfPermit(ctx context.Context, name string) (blockers, error) {
	var found blockers
	// The holders come before the waiters, so the first page is enough.
	page, err := query(ctx, s, wire.ListPermits(name, nil))
	if err != nil {
		return found, err
	}
	for _, permit := range page.Permits {
		if permit.Name == name && permit.Slot != nil && permit.Session != s.id {
			found.holders = append(found.holders, permit.Process)
		}
	}
	return found, nil
}
