// Package plumeria is the Go client of Plumeria, a replicated lock service. It has locks with fencing
// tokens, semaphores, leader election and jobs that run once per period. It talks to the members
// directly and needs only the standard library.
//
//	client, err := plumeria.Connect(ctx, plumeria.Config{})
//	if err != nil {
//		return err
//	}
//	defer client.Close()
//
//	return client.Do(ctx, "orders/42", func(ctx context.Context, guard *plumeria.Guard) error {
//		return ship(ctx, order)
//	})
//
// A lock is a lease that the client renews in the background. If it cannot, the guard's context ends
// before another client gets the lock. A paused program can still act late, so a resource for which
// that would do damage needs a fence. See [Database.Fenced].
//
// After its use, a lock can stay cached. See [Caching].
//
// Comments cite the rules of the protocol by their numbers, such as L13. They are listed in
// crates/lock-protocol/src/lib.rs. Those of the contract, such as C3, are in docs/clients/contract.md.
package plumeria
