package wire

import "slices"

// Waits lists a session's queued acquires.
type Waits struct {
	Version uint64
	// The list covers only requests below this number.
	Below uint64
	// Numbers of the queued acquires that the access rules allow, in ascending order.
	Waiting []uint64
}

// Lacks reports whether this queued acquire is missing from the list, so that the client must resend it.
func (w Waits) Lacks(acquire uint64) bool {
	_, isWaiting := slices.BinarySearch(w.Waiting, acquire)
	return acquire < w.Below && !isWaiting
}

// ListWaits asks for a session's queued acquires.
func ListWaits(session uint64) Call[Waits] {
	decode := func(d *decoder) Waits { return Waits{d.uint(), d.uint(), list(d, (*decoder).uint)} }
	return Call[Waits]{method: methodListWaits, encode: func(e *encoder) { e.uint(session) }, decode: decode}
}
