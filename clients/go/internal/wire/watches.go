package wire

import "time"

// Process identifies a session and the client that owns it.
type Process struct {
	Session      uint64
	Client, Host string
	PID          int
}

func readProcess(d *decoder) Process {
	return Process{d.uint(), d.string(), d.string(), int(d.uint32())}
}

// Party is a holder or a waiter. A waiter has no token and no value.
type Party struct {
	Process
	Mode  Mode
	Token uint64
	Value string
	// Time since the holder was granted the lock.
	HeldFor time.Duration
}

func readHolder(d *decoder) Party {
	return Party{Process: readProcess(d), Mode: readMode(d), Token: d.uint(), HeldFor: d.milliseconds()}
}

func readWaiter(d *decoder) Party {
	waiter := Party{Process: readProcess(d), Mode: readMode(d)}
	d.milliseconds()
	return waiter
}

// Lock is the state of a lock.
type Lock struct {
	Name             string
	Holders, Waiters []Party
}

func readLock(d *decoder) Lock {
	withValue := func(d *decoder) Party {
		holder := readHolder(d)
		holder.Value = d.optionalString()
		return holder
	}
	return Lock{d.string(), list(d, withValue), list(d, readWaiter)}
}

// Position is a position in a primary's history of changes.
type Position struct{ Watch, Next uint64 }

// Page lists the state of locks as of a given op.
type Page struct {
	Op      uint64
	Locks   []Lock
	HasMore bool
	// Nil unless the client asked to watch for changes.
	Position *Position
}

// ReadLocks reads locks in name order. after is the last name on the previous page, or "".
func ReadLocks(prefix, after string, limit uint32, watches bool) Call[Page] {
	encode := func(e *encoder) {
		e.string(prefix)
		if e.bool(after != ""); after != "" {
			e.string(after)
		}
		e.uint(uint64(limit))
		e.bool(watches)
	}
	decode := func(d *decoder) Page {
		page := Page{Op: d.uint(), Locks: list(d, readLock), HasMore: d.bool()}
		if d.bool() {
			page.Position = &Position{d.uint(), d.uint()}
		}
		return page
	}
	return Call[Page]{method: methodReadLocks, encode: encode, decode: decode}
}

// ChangeKind identifies the variant of a change.
type ChangeKind uint8

// The kinds of change.
const (
	ChangeGranted ChangeKind = iota
	ChangeDowngraded
	ChangePublished
	ChangeReleased
	ChangeLost
	ChangeWaiting
	ChangeLeft
	changeCount
)

// Event is a change to one lock. In Party, only the fields that the variant carries are set.
type Event struct {
	Op    uint64
	Name  string
	Kind  ChangeKind
	Party Party
}

func readEvent(d *decoder) Event {
	event := Event{Op: d.uint(), Name: d.string(), Kind: ChangeKind(d.variant("LockChange", uint8(changeCount)))}
	switch party := &event.Party; event.Kind {
	case ChangeGranted:
		*party = readHolder(d)
	case ChangeWaiting:
		*party = readWaiter(d)
	case ChangePublished:
		party.Session = d.uint()
		party.Token = d.uint()
		party.Value = d.string()
	case ChangeLeft:
		party.Session = d.uint()
	default:
		party.Session = d.uint()
		party.Token = d.uint()
	}
	return event
}

// Changes is a watch's next batch of changes.
type Changes struct {
	Events []Event
	// Position after these changes, or nil if changes were lost.
	Position *Position
}

// FetchChanges returns the changes after a position, waiting for at most the given time.
func FetchChanges(prefix string, position Position, wait time.Duration) Call[Changes] {
	encode := func(e *encoder) {
		e.string(prefix)
		e.uint(position.Watch)
		e.uint(position.Next)
		e.milliseconds(wait)
	}
	decode := func(d *decoder) Changes {
		if d.variant("Changes", 2) == 1 {
			return Changes{}
		}
		return Changes{list(d, readEvent), &Position{d.uint(), d.uint()}}
	}
	return Call[Changes]{method: methodFetchChanges, encode: encode, decode: decode}
}

// FetchesMax is the maximum number of outstanding FetchChanges calls per connection.
const FetchesMax = 16384
