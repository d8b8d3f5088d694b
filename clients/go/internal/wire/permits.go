package wire

// Permit is a granted or queued semaphore request.
type Permit struct {
	Name  string
	Token uint64
	Process
	Limit, Weight uint32
	// Nil while the request is queued.
	Slot *uint32
}

func readPermit(d *decoder) Permit {
	permit := Permit{Name: d.string(), Token: d.uint(), Process: readProcess(d), Limit: d.uint32(), Weight: d.uint32()}
	if d.bool() {
		permit.Slot = new(d.uint32())
	}
	// The time since the grant, and how long a forcibly released permit still counts.
	d.milliseconds()
	if d.bool() {
		d.milliseconds()
	}
	return permit
}

// PermitsPage lists permits, sorted by name and token. A semaphore's holders come before its waiters.
type PermitsPage struct {
	Permits []Permit
	HasMore bool
}

// ListPermits reads the permits whose names start with prefix. after is the last permit of the previous page, or nil.
func ListPermits(prefix string, after *Permit) Call[PermitsPage] {
	encode := func(e *encoder) {
		e.uint(0) // Listing::Permits
		e.string(prefix)
		if e.bool(after != nil); after != nil {
			e.string(after.Name)
			e.uint(after.Token)
		}
		e.bool(false) // No watch follows.
	}
	decode := func(d *decoder) PermitsPage {
		d.variant("Listed", 1)
		d.uint() // The op.
		page := PermitsPage{Permits: list(d, readPermit), HasMore: d.bool()}
		d.variant("the position of no watch", 1)
		return page
	}
	return Call[PermitsPage]{method: methodList, encode: encode, decode: decode}
}
