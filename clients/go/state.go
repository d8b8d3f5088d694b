package plumeria

import (
	"cmp"
	"context"
	"slices"

	"example.org/plumeria/clients/go/internal/wire"
)

// LockState lists a lock's holders and waiters. A client that merely caches the lock counts as a holder.
type LockState struct {
	Name string
	// Holders lists up to 1000 holders, ordered by token.
	Holders []Holder
	// Waiters lists up to 1000 waiters, in queue order.
	Waiters []Waiter
}

// Process is a human-readable description of a client. The cluster does not verify the names.
type Process struct {
	Session      uint64
	Client, Host string
	PID          int
}

// Holder is a session that holds a lock.
type Holder struct {
	Process
	Mode  Mode
	Token uint64
	// Value is the published text, or "".
	Value string
}

// Waiter is a session that is waiting for a lock.
type Waiter struct {
	Process
	Mode Mode
}

// Value returns the value of the first holder that has published one, or "". In an election, it identifies the leader.
func (l LockState) Value() string {
	for _, holder := range l.Holders {
		if holder.Value != "" {
			return holder.Value
		}
	}
	return ""
}

// Inspect returns a lock's current state, or [ErrUnavailable] if no primary responds within 5 s.
func (c *Client) Inspect(ctx context.Context, name string) (LockState, error) {
	if err := checkName(name); err != nil {
		return LockState{}, err
	}
	return withSession(ctx, c, nil, func(s *session) (LockState, error) {
		lock, err := s.readLock(ctx, name)
		return *stateOf(lock), err
	})
}

func (s *session) readLock(ctx context.Context, name string) (wire.Lock, error) {
	// A name sorts before all longer names that start with it.
	page, err := query(ctx, s, wire.ReadLocks(name, "", 1, false))
	if err != nil || len(page.Locks) == 0 || page.Locks[0].Name != name {
		return wire.Lock{Name: name}, err
	}
	return page.Locks[0], nil
}

// SemaphoreState lists a semaphore's holders and waiters, oldest first.
type SemaphoreState struct {
	Name             string
	Holders, Waiters []PermitState
}

// PermitState describes a holder of a semaphore, or a waiter for it.
type PermitState struct {
	Process
	Weight int
	Token  uint64
	// Slot is as in [Permit.Slot], or -1 for a waiter.
	Slot int
}

// InspectSemaphore is like [Client.Inspect], but for a semaphore.
func (c *Client) InspectSemaphore(ctx context.Context, name string) (SemaphoreState, error) {
	if err := checkName(name); err != nil {
		return SemaphoreState{}, err
	}
	return withSession(ctx, c, nil, func(s *session) (SemaphoreState, error) {
		state := SemaphoreState{Name: name}
		var last *wire.Permit
		for {
			page, err := query(ctx, s, wire.ListPermits(name, last))
			if err != nil {
				return SemaphoreState{Name: name}, err
			}
			for _, permit := range page.Permits {
				// The remaining permits belong to longer names.
				if permit.Name != name {
					return state, nil
				}
				state.add(permit)
				last = &permit
			}
			if !page.HasMore {
				return state, nil
			}
		}
	})
}

func (s *SemaphoreState) add(permit wire.Permit) {
	entry := PermitState{Process: Process(permit.Process), Weight: int(permit.Weight), Token: permit.Token, Slot: -1}
	if permit.Slot == nil {
		s.Waiters = append(s.Waiters, entry)
		return
	}
	entry.Slot = int(*permit.Slot)
	s.Holders = append(s.Holders, entry)
}

func stateOf(lock wire.Lock) *LockState {
	state := &LockState{Name: lock.Name}
	for _, party := range lock.Holders {
		state.Holders = append(state.Holders, holderOf(party))
	}
	for _, party := range lock.Waiters {
		state.Waiters = append(state.Waiters, Waiter{Process(party.Process), modeOf(party.Mode)})
	}
	return state
}

func holderOf(party wire.Party) Holder {
	return Holder{Process(party.Process), modeOf(party.Mode), party.Token, party.Value}
}

// clone returns empty lists as nil, like stateOf. slices.Clone would not.
func (l *LockState) clone() LockState {
	return LockState{l.Name, append([]Holder(nil), l.Holders...), append([]Waiter(nil), l.Waiters...)}
}

// apply updates the state with a later change.
func (l *LockState) apply(event wire.Event) {
	party := event.Party
	switch event.Kind {
	case wire.ChangeDowngraded, wire.ChangePublished:
		for i := range l.Holders {
			if holder := &l.Holders[i]; holder.Session != party.Session || holder.Token != party.Token {
				continue
			} else if event.Kind == wire.ChangeDowngraded {
				holder.Mode = Shared
			} else {
				holder.Value = party.Value
			}
		}
	case wire.ChangeWaiting:
		if len(l.Waiters) < wire.PageMax {
			l.Waiters = append(l.Waiters, Waiter{Process(party.Process), modeOf(party.Mode)})
		}
	default:
		l.Holders = slices.DeleteFunc(l.Holders, func(holder Holder) bool { return holder.Session == party.Session })
		l.Waiters = slices.DeleteFunc(l.Waiters, func(waiter Waiter) bool { return waiter.Session == party.Session })
		if event.Kind == wire.ChangeGranted && len(l.Holders) < wire.PageMax {
			l.Holders = append(l.Holders, holderOf(party))
			slices.SortFunc(l.Holders, func(a, b Holder) int {
				return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.Session, b.Session))
			})
		}
	}
}
