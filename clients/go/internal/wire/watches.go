package wire

import "time"

// Process is a session with the identity of its client.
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
	// Time since a holder's grant.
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

// Position is a position in the changes that a primary keeps.
type Position struct{ Watch, Next uint64 }

// Page shows locks after an op.
type Page struct {
	Op      uint64
	Locks   []Lock
	HasMore bool
	// Nil unless the client goes on to watch.
	Position *Position
}

// ReadLocks reads locks in the order of their names. after is the last name of the previous page, or "".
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

// ChangeKind is the variant of a change.
type ChangeKind uint8

// The changes.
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

// Event is a change of one lock. Its party has only the fields that the variant carries.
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

// Changes are the next changes of a watch.
type Changes struct {
	Events []Event
	// Position after these changes. Nil if changes are lost.
	Position *Position
}

// FetchChanges waits at most this time for changes after a position.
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

// FetchesMax is how many calls of FetchChanges may be under way on a connection.
const FetchesMax = 16384
