// Package plumeria is the Go client for Plumeria, a replicated lock service. It provides locks with fencing tokens,
// semaphores, leader election and jobs that run once per period. It talks directly to the cluster's members and depends
// only on the standard library.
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
// A lock is held under a lease that the client renews in the background. If renewal fails, the guard's context is
// cancelled before another client acquires the lock. A paused process can still act too late, however, so fence any
// resource that a late write could damage. See [Database.Fenced].
//
// The client may keep a lock cached between acquisitions. See [Caching].
//
// Comments cite rules by number. Protocol rules, such as L13, are listed in crates/lock-protocol/src/lib.rs, and
// contract rules, such as C3, in docs/clients/contract.md.
package plumeria
