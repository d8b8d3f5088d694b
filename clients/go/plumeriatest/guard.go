package plumeriatest

import (
	"testing"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/internal/testhook"
)

// AnyToken gives a [FakeGuard] token 1, but lets it pass a fence that has already seen a higher token.
const AnyToken uint64 = testhook.AnyToken

// FakeGuard returns a guard for an exclusive lock that needs no server and excludes nobody. It is valid until it is
// released or the test calls lose. [plumeria.Database.Fenced] accepts it, Publish has no effect, and Transfer fails
// with [plumeria.ErrInvalid].
func FakeGuard(t testing.TB, name string, token uint64) (guard *plumeria.Guard, lose func()) {
	t.Helper()
	fake, lose, err := testhook.FakeGuard(name, token)
	if err != nil {
		t.Fatal(err)
	}
	return fake.(*plumeria.Guard), lose
}
