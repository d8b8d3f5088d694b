// Package testhook gives plumeriatest access to a client, without a public function for it.
package testhook

import "context"

// LoseSession makes a *plumeria.Client lose its session. The package plumeria sets it.
var LoseSession func(ctx context.Context, client any) error
