package wire

import (
	"math"
	"strings"
	"time"
)

// Method numbers of the calls that this client makes.
const (
	methodSubmit       = 1
	methodClose        = 3
	methodStatus       = 5
	methodOpenWith     = 9
	methodPublish      = 14
	methodReadLocks    = 15
	methodFetchChanges = 16
	methodSetMark      = 19
	methodList         = 21
	methodAttach       = 24
	methodRenewWaits   = 27
	methodBeginRun     = 28
	methodEndRun       = 29
	methodListWaits    = 38
	methodIsInUse      = 39
	methodFetchMail    = 40
	methodAuxiliary    = 100
)

// RefusalKind identifies the variant of a Refusal.
type RefusalKind uint8

// The kinds of refusal.
const (
	RefusedNotPrimary RefusalKind = iota
	RefusedViewChanging
	RefusedBusy
	RefusedUnknown
	RefusedSessionGone
	RefusedInvalid
	RefusedDenied
	refusalCount
)

// Refusal explains why a member rejected a call.
type Refusal struct {
	Kind RefusalKind
	// The primary's address, or the reason. May be empty.
	Text string
}

// IsLimit reports whether the refusal was caused by a quota, or by a limit on connections, sessions or watches. The
// phrases are listed in spec/errors.txt.
func (r *Refusal) IsLimit() bool {
	begins := func(text string) bool { return strings.HasPrefix(r.Text, text) }
	return r.Kind == RefusedInvalid && (begins("the quota ") || begins("the primary has reached its limit ") ||
		begins("this connection has reached its limit ")) ||
		r.Kind == RefusedBusy && (begins("at most ") || begins("the primary is limited to ") || begins("clients watch "))
}

func (r *Refusal) Error() string {
	switch r.Kind {
	case RefusedNotPrimary:
		if r.Text != "" {
			return "not the primary (ask " + r.Text + ")"
		}
		return "not the primary"
	case RefusedViewChanging:
		return "a view change is under way"
	case RefusedBusy:
		return "busy: " + r.Text
	case RefusedUnknown:
		return "the primary changed before it could confirm the request"
	case RefusedSessionGone:
		return "the session has ended"
	}
	return r.Text
}

func readRefusal(d *decoder) *Refusal {
	r := &Refusal{Kind: RefusalKind(d.variant("Refusal", uint8(refusalCount)))}
	switch r.Kind {
	case RefusedNotPrimary:
		r.Text = d.optionalString()
	case RefusedBusy, RefusedInvalid, RefusedDenied:
		r.Text = d.string()
	}
	return r
}

// Session describes the session that a client wants to open.
type Session struct {
	Nonce            Uint128
	Lease, LockDelay time.Duration
	Client, Host     string
	PID              uint32
}

// Opened describes a newly opened session.
type Opened struct {
	Session uint64
	Lease   time.Duration
}

// Open opens a session without a recovery group.
func Open(s Session) Call[Opened] {
	encode := func(e *encoder) {
		e.uint128(s.Nonce)
		e.milliseconds(s.Lease)
		e.string(s.Client)
		e.string(s.Host)
		e.uint(uint64(s.PID))
		e.milliseconds(s.LockDelay)
		e.bool(false)
	}
	decode := func(d *decoder) Opened { return Opened{d.uint(), d.milliseconds()} }
	return Call[Opened]{method: methodOpenWith, encode: encode, decode: decode}
}

func (e *encoder) milliseconds(duration time.Duration) { e.uint(uint64(duration.Milliseconds())) }

func (d *decoder) milliseconds() time.Duration {
	ms := d.uint()
	if ms > math.MaxInt64/uint64(time.Millisecond) {
		return math.MaxInt64
	}
	return time.Duration(ms) * time.Millisecond
}

// Close ends a session.
func Close(session uint64) Call[struct{}] {
	return Call[struct{}]{method: methodClose, encode: func(e *encoder) { e.uint(session) }}
}

// expectOneElement reads the length of a list that must have exactly one element, because the client asked about one
// session.
func (d *decoder) expectOneElement() {
	if n := d.length(); n != 1 {
		d.fail("a request for one session got %d responses", n)
	}
}

// Attach moves a session to this connection. The response is false if the session has ended.
func Attach(session uint64, nonce Uint128) Call[bool] {
	encode := func(e *encoder) {
		e.uint(1)
		e.uint(session)
		e.uint128(nonce)
	}
	decode := func(d *decoder) bool {
		d.expectOneElement()
		return d.bool()
	}
	return Call[bool]{method: methodAttach, encode: encode, decode: decode}
}

// Renewed is the response to one session's keep-alive.
type Renewed struct {
	Session uint64
	// If not nil, the lease was not renewed.
	Refusal *Refusal
	Stamp   uint64
	Notices []Notice
	// Whether there are more notices that did not fit in this response.
	HasMore         bool
	Spread          time.Duration
	IsNearLockLimit bool
	// Changes whenever the result of ListWaits does. May be nil.
	WaitsVersion *uint64
}

// Renew sends a keep-alive.
func Renew(session, stamp, floor uint64) Call[Renewed] {
	encode := func(e *encoder) {
		e.uint(1)
		e.uint(session)
		e.uint(stamp)
		e.uint(floor)
	}
	decode := func(d *decoder) (r Renewed) {
		d.expectOneElement()
		if r.Session = d.uint(); d.bool() {
			r.Refusal = readRefusal(d)
		} else {
			r.Stamp = d.uint()
			r.Notices = list(d, readNotice)
			r.HasMore = d.bool()
		}
		r.Spread = d.milliseconds()
		r.IsNearLockLimit = d.bool()
		if d.expectOneElement(); d.bool() {
			version := d.uint()
			r.WaitsVersion = &version
		}
		return r
	}
	return Call[Renewed]{method: methodRenewWaits, encode: encode, decode: decode}
}

// SessionNotices are notices for one session.
type SessionNotices struct {
	Session uint64
	Notices []Notice
}

func readSessionNotices(d *decoder) SessionNotices {
	return SessionNotices{d.uint(), list(d, readNotice)}
}

// Status is the part of a member's status that a client needs.
type Status struct {
	IsServing bool
	// The member's view number, and the ID of that view's primary. Both are 0 until the cluster is bootstrapped.
	View, Primary uint64
	// The view's members, by ID.
	Members map[uint64]Member
}

// Member is one member of a view.
type Member struct {
	// Empty if the client connected through the forward-listen port.
	Address   string
	IsWitness bool
	// Whether it is a voting replica that is in sync.
	CanBePrimary bool
}

const rolePrimary, roleBackup, roleWitness = 0, 1, 3

// GetStatus asks a member in any role for its status.
func GetStatus() Call[Status] {
	decode := func(d *decoder) (s Status) {
		d.uint()
		d.skipUint128()
		d.uint32()
		s.IsServing, _ = d.bool(), d.optionalString()
		if d.bool() {
			s.View = d.uint()
			s.Primary = d.uint()
			s.Members = map[uint64]Member{}
			isInSync := map[uint64]bool{}
			for _, id := range list(d, (*decoder).uint) {
				isInSync[id] = true
			}
			list(d, func(d *decoder) uint64 {
				id := d.uint()
				address := d.string()
				role := d.uint32()
				isVotingReplica := role == rolePrimary || role == roleBackup
				s.Members[id] = Member{address, role == roleWitness, isVotingReplica && isInSync[id]}
				return id
			})
		}
		_, _, _, _, _, _ = d.uint(), d.uint(), d.uint(), d.string(), d.string(), d.uint32()
		return s
	}
	return Call[Status]{method: methodStatus, decode: decode, isNeverRefused: true}
}
