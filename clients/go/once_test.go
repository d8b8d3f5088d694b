package plumeria

import (
	"context"
	"testing"
	"time"
)

// clientBeforeBoundary returns a client whose wall clock is the given time before the start of an hour. On the real
// clock, that hour has already begun.
func clientBeforeBoundary(t *testing.T, early time.Duration) (client *Client, boundary time.Time) {
	clock := new(shiftedClock)
	boundary = time.Now().Truncate(time.Hour)
	// The second adjustment is small, so it does not look as if the machine had slept.
	clock.wall.Store(int64(time.Until(boundary) - early))
	client = commonCluster(t).connect(t, Config{Lease: time.Hour, clock: clock.read})
	clock.wall.Store(int64(time.Until(boundary) - early))
	return client, boundary
}

func TestAJobThatIsCalledEarlyWaitsForItsPeriod(t *testing.T) {
	client, boundary := clientBeforeBoundary(t, 900*time.Millisecond)
	once := must(client.RunOnce(testContext(t), t.Name(), Schedule{Period: time.Hour},
		func(context.Context, Run) error {
			equal(t, int64(client.config.clock().wall) >= boundary.UnixNano(), true)
			return nil
		}))(t)
	equal(t, once.Ran, true)
	equal(t, once.Period.Start.Equal(boundary), true)
}

func TestCancellingTheWaitForAPeriodLeavesItUnmarked(t *testing.T) {
	client, _ := clientBeforeBoundary(t, time.Second)
	hourly, idle := Schedule{Period: time.Hour}, func(context.Context, Run) error { return nil }
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := client.RunOnce(ctx, t.Name(), hourly, idle)
	expect(t, err, context.Canceled, "period to start")
	expect(t, err, ErrNotStarted, "")
	equal(t, must(client.RunOnce(testContext(t), t.Name(), hourly, idle))(t).Ran, true)
}
