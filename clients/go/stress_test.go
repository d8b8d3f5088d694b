package plumeria

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

const stressLocks, stressLimit = 4, 3

// ledger is the resource that the locks protect. Each client increments counters in its own cache, and only its revoke
// hook writes them back.
type ledger struct {
	t  *testing.T
	mu sync.Mutex
	// By name: the stored counter, the number of additions, and the token of the last writer.
	stored, added, tokens map[string]uint64
	// Number of current users by name, or -1 for an exclusive user.
	users map[string]int
	slots map[int]bool
	units int
}

func (l *ledger) hook(cache map[string]uint64) func(context.Context, *Revocation) error {
	return func(_ context.Context, revocation *Revocation) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if rand.IntN(30) == 0 {
			return errors.New("the write has failed")
		}
		if count, isDirty := cache[revocation.Name]; isDirty {
			l.stored[revocation.Name] = count
			delete(cache, revocation.Name)
		}
		return nil
	}
}

// use reads the counters, and increments those whose locks are exclusive. cache is nil if the client has no hook.
func (l *ledger) use(locks map[string]Mode, token uint64, cache map[string]uint64, work time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, mode := range locks {
		count, isDirty := cache[name]
		if !isDirty {
			count = l.stored[name]
		}
		if l.users[name] < 0 || mode == Exclusive && l.users[name] > 0 || count != l.added[name] || token < l.tokens[name] {
			l.t.Errorf("%s (%v) has %d users, the count %d instead of %d, and token %d after %d",
				name, mode, l.users[name], count, l.added[name], token, l.tokens[name])
		}
		if l.users[name]++; mode == Shared {
			continue
		}
		l.users[name], l.tokens[name], l.added[name] = -1, token, count+1
		if cache != nil {
			cache[name] = count + 1
		} else {
			l.stored[name] = count + 1
		}
	}
	l.pause(work)
	for name, mode := range locks {
		if l.users[name]--; mode == Exclusive {
			l.users[name] = 0
		}
	}
}

func (l *ledger) usePermit(slot, weight int, work time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.units += weight; l.units > stressLimit || l.slots[slot] {
		l.t.Errorf("%d units are in use, and slot %d is taken: %v", l.units, slot, l.slots[slot])
	}
	l.slots[slot] = true
	l.pause(work)
	l.units, l.slots[slot] = l.units-weight, false
}

func (l *ledger) pause(work time.Duration) {
	l.mu.Unlock()
	time.Sleep(work)
	l.mu.Lock()
}

// step makes one random call. Half of the calls have no timeout, so a lost wake-up hangs the test.
func (l *ledger) step(ctx context.Context, random *rand.Rand, client *Client, cache map[string]uint64) (err error) {
	if random.IntN(2) == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(random.IntN(20_000))*time.Microsecond)
		defer cancel()
	}
	work, caching := time.Duration(random.IntN(300))*time.Microsecond, Caching(1+random.IntN(4))
	name, mode := fmt.Sprint(random.IntN(stressLocks)), Mode(random.IntN(2))
	locks := map[string]Mode{name: mode}
	var guard *Guard
	switch random.IntN(10) {
	case 0:
		weight := 1 + random.IntN(stressLimit)
		permit, err := client.Semaphore("pool", stressLimit).WithWeight(weight).Acquire(ctx)
		if err != nil {
			return err
		}
		l.usePermit(permit.Slot(), weight, work)
		return permit.Release()
	case 1, 2:
		locks[fmt.Sprint(random.IntN(stressLocks))] = Mode(random.IntN(2))
		locks[fmt.Sprint(random.IntN(stressLocks))] = Mode(random.IntN(2))
		guard, err = client.AcquireAll(ctx, locks, caching)
	case 4:
		locks[fmt.Sprint(random.IntN(stressLocks))] = Mode(random.IntN(2))
		guard, err = client.TryAcquireAll(ctx, locks, caching)
	case 3:
		guard, err = client.TryAcquire(ctx, name, mode)
	default:
		guard, err = client.Acquire(ctx, name, mode, caching)
	}
	if err != nil {
		return err
	}
	if random.IntN(2) == 0 {
		guard.Token()
	}
	l.use(locks, guard.token, cache, work)
	return guard.Release()
}

func TestUnderRandomFaultsNoUsersConflictNoUpdateIsLostAndEveryWaiterIsServed(t *testing.T) {
	c := ownCluster(t, 3, nil)
	l := &ledger{t: t, stored: map[string]uint64{}, added: map[string]uint64{}, tokens: map[string]uint64{},
		users: map[string]int{}, slots: map[int]bool{}}
	var networks [3]network
	var clients []*Client
	var workers sync.WaitGroup
	var uses atomic.Int64
	var isOver atomic.Bool
	ctx, abort := context.WithCancel(context.Background())
	defer workers.Wait()
	defer abort()
	for i := range networks {
		config := Config{Dial: networks[i].dial, Lease: 2 * deadline}
		var cache map[string]uint64
		if i > 0 {
			cache = map[string]uint64{}
			config.OnRevoke, config.CacheLocks = l.hook(cache), 2*i
		}
		client := c.connect(t, config)
		clients = append(clients, client)
		for worker := range 4 {
			random := rand.New(rand.NewPCG(uint64(10*i+worker), 0))
			workers.Go(func() {
				for !isOver.Load() && ctx.Err() == nil {
					switch err := l.step(ctx, random, client, cache); {
					case err == nil:
						uses.Add(1)
					case !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrInUse) && !errors.Is(err, ErrUnavailable):
						t.Error(err)
					}
				}
			})
		}
	}
	random := rand.New(rand.NewPCG(1, 0))
	progress := func(count int64) {
		goal := uses.Load() + count
		eventually(t, "progress", func() bool { return uses.Load() >= goal })
	}
	for round := 0; round < shortOrLong(2, 12); round++ {
		for i := 0; i < shortOrLong(3, 10); i++ {
			progress(25)
			networks[random.IntN(len(networks))].reset(false)
		}
		if primary := c.primary(t, clients[0]); round%2 == 0 {
			c.kill(primary)
			progress(25)
			check(t, c.start(primary))
		} else {
			c.signal(primary, syscall.SIGSTOP)
			progress(25)
			c.signal(primary, syscall.SIGCONT)
		}
	}
	isOver.Store(true)
	timer := time.AfterFunc(deadline, abort)
	defer timer.Stop()
	workers.Wait()
	for _, client := range clients {
		until(t, "no request, waiter or user", client, func(s *session) bool {
			for _, lock := range s.locks {
				if lock.grant == nil || lock.users > 0 || lock.waiters.Len() > 0 || lock.isFlushing {
					return false
				}
			}
			return s.holds.Len() == 0 && len(s.permits.all) == 0 && s.outbox.floor() == s.outbox.lastNumber+1
		})
		check(t, client.Close())
	}
	equal(t, fmt.Sprint(l.stored), fmt.Sprint(l.added))
}
