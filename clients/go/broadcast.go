package plumeria

import "sync"

// broadcast wakes all goroutines that wait for it. Unlike a sync.Cond, it works in a select.
type broadcast struct {
	mu      sync.Mutex
	channel chan struct{}
}

// next returns a channel that is closed by the next call to notify.
func (b *broadcast) next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.channel == nil {
		b.channel = make(chan struct{})
	}
	return b.channel
}

func (b *broadcast) notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.channel != nil {
		close(b.channel)
		b.channel = nil
	}
}
