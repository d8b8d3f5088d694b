package wire

import "slices"

// Waits are the queued acquires of a session.
type Waits struct {
	Version uint64
	// The list says nothing about requests from this number on.
	Below uint64
	// Numbers of the acquires that wait and are allowed, in ascending order.
	Waiting []uint64
}

// Lacks reports whether the client must repeat this queued acquire.
func (w Waits) Lacks(acquire uint64) bool {
	_, isWaiting := slices.BinarySearch(w.Waiting, acquire)
	return acquire < w.Below && !isWaiting
}

// ListWaits asks for the queued acquires of a session.
func ListWaits(session uint64) Call[Waits] {
	decode := func(d *decoder) Waits { return Waits{d.uint(), d.uint(), list(d, (*decoder).uint)} }
	return Call[Waits]{method: methodListWaits, encode: func(e *encoder) { e.uint(session) }, decode: decode}
}
