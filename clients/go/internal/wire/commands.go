package wire

// Protocol limits.
const (
	// RequestWindow is how many request numbers a session may use, starting at its floor.
	RequestWindow = 4096
	// SubmissionMax is the maximum number of requests in one submission.
	SubmissionMax = 256
	// SetMax is the maximum number of locks in a set.
	SetMax = 64
	// PageMax is the maximum number of locks in a page, and of holders or waiters listed for each lock.
	PageMax = 1000
)

// Mode specifies whether a lock is shared or exclusive.
type Mode uint8

// The lock modes.
const (
	Shared Mode = iota
	Exclusive
)

func readMode(d *decoder) Mode { return Mode(d.variant("Mode", 2)) }

// CommandKind identifies the variant of a Command.
type CommandKind uint8

// The kinds of command.
const (
	Acquire CommandKind = iota
	Cancel
	Release
	Downgrade
	_ // Upgrade
	AcquireAll
	AcquirePermit
	ReleasePermit
)

// Command is an operation on a lock or permit. It combines the fields of all variants.
type Command struct {
	Name string
	Kind CommandKind
	// Mode for an acquire, or for a release that requeues.
	Mode     Mode
	Requeues bool
	// Number of the acquire request that a Cancel or ReleasePermit refers to.
	Acquire uint64
	Token   uint64
	// Ordered by name.
	Set           []Wanted
	Limit, Weight uint32
	Waits         bool
	// Nil unless this is a transfer or a claim.
	Ticket *TicketUse
}

// OnlyFrees reports whether the command only gives something up, in which case the request window is the only limit
// that applies.
func (c Command) OnlyFrees() bool {
	return c.Kind == Cancel || c.Kind == Downgrade || c.Kind == ReleasePermit ||
		c.Kind == Release && !c.Requeues && c.Ticket == nil
}

// Wanted is one lock in a requested set.
type Wanted struct {
	Name string
	Mode Mode
}

func (e *encoder) set(locks []Wanted) {
	e.uint(uint64(len(locks)))
	for _, wanted := range locks {
		e.string(wanted.Name)
		e.uint(uint64(wanted.Mode))
	}
}

// Request is a numbered command.
type Request struct {
	Number  uint64
	Command Command
}

func (c *Command) write(e *encoder) {
	e.uint(uint64(c.Kind))
	if c.Kind != AcquireAll {
		e.string(c.Name)
	}
	switch c.Kind {
	case Acquire:
		e.uint(uint64(c.Mode))
	case Cancel, ReleasePermit:
		e.uint(c.Acquire)
	case Release:
		e.uint(c.Token)
		if e.bool(c.Requeues); c.Requeues {
			e.uint(uint64(c.Mode))
		}
	case Downgrade:
		e.uint(c.Token)
	case AcquireAll:
		e.set(c.Set)
	case AcquirePermit:
		e.uint(uint64(c.Limit))
		e.uint(uint64(c.Weight))
		e.bool(c.Waits)
	}
}

// OutcomeKind identifies the variant of an Outcome.
type OutcomeKind uint8

// The kinds of outcome.
const (
	Granted OutcomeKind = iota
	Queued
	Released
	Downgraded
	Cancelled
	AlreadyHeld
	NotHeld
	Gone
	SessionGone
	BelowFloor
	LimitReached
	Upgraded
	NotUpgraded
	Denied
	PermitGranted
	NoPermit
	outcomeCount
)

// Outcome is the result of a request. It combines the fields of all variants.
type Outcome struct {
	Kind          OutcomeKind
	Token         uint64
	OthersWaiting bool
	Slot          uint32
	// For a release that requeues, the result of requeueing: Granted or Queued. Otherwise nil.
	Requeued *Outcome
	// The limit that was reached, or the reason for a denial.
	Text string
}

func readOutcome(d *decoder) Outcome {
	o := Outcome{Kind: OutcomeKind(d.variant("Outcome", uint8(outcomeCount)))}
	switch o.Kind {
	case Granted:
		o.Token = d.uint()
		o.OthersWaiting = d.bool()
	case Released:
		if !d.bool() {
			break
		}
		if o.Requeued = (&Outcome{Kind: Queued}); d.variant("Requeued", 2) == 1 {
			o.Requeued = &Outcome{Kind: Granted, Token: d.uint(), OthersWaiting: d.bool()}
		}
	case AlreadyHeld:
		o.Token = d.uint()
		readMode(d)
	case LimitReached, Denied:
		o.Text = d.string()
	case Upgraded:
		o.Token = d.uint()
	case PermitGranted:
		o.Token, o.Slot = d.uint(), d.uint32()
	}
	return o
}

// Submit executes requests, and returns their outcomes in the same order.
func Submit(session, floor uint64, requests []Request) Call[[]Outcome] {
	encode := func(e *encoder) {
		e.uint(session)
		e.uint(floor)
		e.uint(uint64(len(requests)))
		for i := range requests {
			e.uint(requests[i].Number)
			requests[i].Command.write(e)
		}
	}
	return withTickets(Call[[]Outcome]{method: methodSubmit, encode: encode, decode: readOutcomes}, requests)
}

func readOutcomes(d *decoder) []Outcome { return list(d, readOutcome) }

// NoticeKind identifies the variant of a Notice.
type NoticeKind uint8

// The kinds of notice.
const (
	NoticeRevoke NoticeKind = iota
	NoticeGranted
	NoticeForced
	NoticeRecover
	NoticePermitGranted
	NoticePermitForced
	noticeCount
)

// Notice is a notification from the primary. It combines the fields of all variants except NoticeRecover.
type Notice struct {
	Kind           NoticeKind
	Name           string
	Token, Acquire uint64
	Slot           uint32
	// Whether the holder of a revoked lock may keep it in shared mode.
	KeepsShared   bool
	OthersWaiting bool
}

func readNotice(d *decoder) Notice {
	n := Notice{Kind: NoticeKind(d.variant("Notice", uint8(noticeCount)))}
	switch n.Kind {
	case NoticeRevoke:
		n.Name = d.string()
		n.Token = d.uint()
		if n.KeepsShared = d.bool(); n.KeepsShared {
			readMode(d)
		}
	case NoticeGranted:
		n.Name = d.string()
		n.Acquire = d.uint()
		n.Token = d.uint()
		n.OthersWaiting = d.bool()
	case NoticeForced:
		n.Name = d.string()
		n.Token = d.uint()
	case NoticeRecover:
		_, _, _, _, _, _ = d.uint(), d.uint(), d.string(), d.string(), d.string(), d.uint32()
	case NoticePermitGranted:
		n.Acquire, n.Token, n.Slot = d.uint(), d.uint(), d.uint32()
	case NoticePermitForced:
		n.Name = d.string()
		n.Acquire = d.uint()
	}
	return n
}
