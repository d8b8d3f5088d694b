package plumeriaotel_test

import (
	"testing"

	"example.org/plumeria/clients/go/internal/checkout"
)

func TestMain(m *testing.M) {
	checkout.BuildServer()
	m.Run()
}
