package plumeria

import (
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// budgetWithRoom returns a budget that is not recounted during the test.
func budgetWithRoom(room int) *descriptorBudget {
	return &descriptorBudget{room: room, recountAt: time.Now().Add(time.Hour)}
}

func TestEachDescriptorIsTakenOrGivenBackOnlyOnce(t *testing.T) {
	budget := budgetWithRoom(1)
	equal(t, budget.giveBack(), false)
	equal(t, budget.take(), true)
	equal(t, budget.take(), false)
	equal(t, budget.giveBack(), false)

	budget = budgetWithRoom(-1)
	equal(t, budget.take(), false)
	equal(t, budget.giveBack(), true)
	equal(t, budget.giveBack(), false)
}

func TestTheBudgetIsHalfTheDescriptorLimitMinusOpenFiles(t *testing.T) {
	var limit syscall.Rlimit
	check(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	// The standard streams are open, and the parallel tests have not started yet.
	if open := int(limit.Cur/2) - countDescriptorRoom(); open < 3 || open > 1000 {
		t.Fatalf("counted %d open files", open)
	}
}

func TestL32OnlySpareDialsFailWhileTheProcessIsShortOfDescriptors(t *testing.T) {
	client := clientAmongClusters(t, time.Hour, func(string) string { return ownID }, "member:1")
	client.config.descriptors = budgetWithRoom(0)
	p := newPool(client)
	defer p.close()
	p.startDial("member:1", wire.NewMemberSet([]uint64{1}), deadline)
	equal(t, p.next(testContext(t), never, nil).err, errShortOfDescriptors)

	p.startDial("member:1", 0, deadline)
	needed := p.next(testContext(t), never, nil)
	check(t, needed.err)
	needed.dial.discard()
}

func TestL32AClientClosesItsSparesWhenTheProcessRunsShortOfDescriptors(t *testing.T) {
	c, d := ownCluster(t, 3, nil), newDials()
	c.awaitThreeInSync(t)
	var room atomic.Int64
	room.Store(100)
	budget := &descriptorBudget{countRoom: func() int { return int(room.Load()) }}
	client := c.connect(t, Config{Lease: defaultLease, Dial: d.dial, descriptors: budget})
	eventually(t, "two spares", func() bool { return d.countOpen() == 3 })

	budget.mu.Lock()
	room.Store(-100)
	budget.recountAt = time.Time{}
	budget.mu.Unlock()
	eventually(t, "the end of the spares", func() bool { return d.countOpen() == 1 })
	use(t, client, "later")
}
