package plumeriatest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/plumeriatest"
)

func TestAFakeGuardIsValidUntilItsRelease(t *testing.T) {
	guard, lose := plumeriatest.FakeGuard(t, "orders/42", 7)
	if guard.Name() != "orders/42" || guard.Token() != 7 || guard.ValidFor() <= 0 || guard.Context().Err() != nil {
		t.Fatal(guard.Name(), guard.Token(), guard.ValidFor(), guard.Context().Err())
	}
	if _, err := guard.Transfer(time.Minute); !errors.Is(err, plumeria.ErrInvalid) {
		t.Fatal(err)
	}
	ctx := context.Background()
	for i, err := range []error{guard.Err(), guard.Confirm(ctx), guard.Publish(ctx, "here"), guard.Release()} {
		if err != nil {
			t.Fatal(i, err)
		}
	}
	if lose(); !errors.Is(guard.Err(), plumeria.ErrReleased) || guard.Token() != 7 {
		t.Fatal(guard.Err(), guard.Token())
	}
}

func TestALostFakeGuardCancelsItsContextAndFailsToRelease(t *testing.T) {
	ship := (*plumeria.Guard).Err

	guard, lose := plumeriatest.FakeGuard(t, "orders/42", plumeriatest.AnyToken)
	lose()
	if err := ship(guard); !errors.Is(err, plumeria.ErrLost) {
		t.Fatal(err)
	}
	<-guard.Context().Done()
	if err := guard.Release(); !errors.Is(err, plumeria.ErrLost) || guard.ValidFor() != 0 {
		t.Fatal(err, guard.ValidFor())
	}
}

func TestAFakeGuardOutlastsAnHourInASynctestBubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guard, lose := plumeriatest.FakeGuard(t, "orders/42", plumeriatest.AnyToken)
		time.Sleep(time.Hour)
		if err := guard.Confirm(t.Context()); err != nil {
			t.Fatal(err)
		}
		lose()
		<-guard.Context().Done()
		if err := guard.Release(); !errors.Is(err, plumeria.ErrLost) {
			t.Fatal(err)
		}
	})
}
