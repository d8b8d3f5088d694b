package plumeria

import (
	"context"
	"errors"
	"testing"
)

func TestAFenceRefusesTheTokenZeroBeforeAnyStatement(t *testing.T) {
	c := commonCluster(t)
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	guard, err := c.connect(t, Config{}).Acquire(ctx, t.Name())
	if err != nil {
		t.Fatal(err)
	}
	zero := &Guard{hold: &hold{session: guard.session, name: guard.name}}
	if err := SQL(nil, SQLite, nil).Fenced(ctx, zero, nil); !errors.Is(err, ErrLost) {
		t.Fatal(err)
	}
}
