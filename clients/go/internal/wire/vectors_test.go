package wire

import (
	"bytes"
	"encoding/hex"
	"math"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"
)

const id, session, token = 300, 7, 1<<53 - 1

var (
	nonce    = Uint128{High: 0xfedc_ba98_7654_3210, Low: 0x0123_4567_89ab_cdef}
	process  = Process{session, "indexer", "höst", 70_000}
	holder   = Party{Process: process, Mode: Exclusive, Token: token, HeldFor: time.Second}
	waiter   = Party{Process: process, Mode: Shared}
	position = Position{math.MaxUint64, 128}
	waits    = Waits{math.MaxUint64, 130, []uint64{5, 128}}
	write    = Write{session, "a", token, 3}

	from, until, started = time.UnixMilli(1_800_000_000_000), time.UnixMilli(1_800_003_600_000),
		time.UnixMilli(1_800_000_000_123)
)

// anyCall is a call whose response type has been erased.
type anyCall struct {
	frame []byte
	// Decodes the response or refusal from a frame body.
	read func(body []byte) (any, error)
}

func erased[T any](call Call[T]) anyCall {
	return anyCall{call.appendFrame(nil, id), func(body []byte) (any, error) {
		d := &decoder{bytes: body}
		if readEnvelope(d) != id {
			d.fail("another id")
		}
		answer, refusal := call.readAnswer(d)
		if refusal != nil {
			return *refusal, d.err
		}
		return answer, d.err
	}}
}

// withCheckOnly sets the last argument of set_mark, to match its test vector.
func withCheckOnly(call anyCall) anyCall {
	call.frame[len(call.frame)-1] = 1
	return call
}

var calls = map[string]anyCall{
	"open_with": erased(Open(Session{nonce, 15 * time.Second, 200 * time.Millisecond, "indexer", "höst", 70_000})),
	"attach":    erased(Attach(session, nonce)),
	"close":     erased(Close(session)),
	"status":    erased(GetStatus()),
	"submit": erased(Submit(session, 126, []Request{
		{128, Command{Kind: Acquire, Name: "orders/42", Mode: Exclusive}},
		{129, Command{Kind: Cancel, Name: "a", Acquire: 127}},
		{130, Command{Kind: Release, Name: "a", Token: token}},
		{131, Command{Kind: Release, Name: "ö", Token: token, Requeues: true, Mode: Shared}},
		{132, Command{Kind: Downgrade, Name: "a", Token: token}},
		{133, Command{Kind: AcquireAll, Set: []Wanted{{"a", Exclusive}, {"b", Shared}}}},
		{134, Command{Kind: AcquirePermit, Name: "a", Limit: math.MaxUint32, Weight: 2, Waits: true}},
		{135, Command{Kind: ReleasePermit, Name: "a", Acquire: 127}},
	})),
	"transfer": erased(Submit(session, 4, []Request{
		{5, Command{Kind: Release, Name: "a", Token: token, Ticket: &TicketUse{secret, 10 * time.Minute}}},
	})),
	"claim": erased(Submit(session, 4, []Request{
		{5, Command{Kind: Acquire, Name: "a", Mode: Exclusive, Ticket: &TicketUse{Secret: secret}}},
	})),
	"fetch_mail":       erased(FetchMail([]uint64{5, 128})),
	"is_in_use":        erased(IsInUse(session, []Wanted{{"a", Exclusive}, {"b", Shared}})),
	"publish":          erased(Publish(write, "10.0.0.7:80")),
	"set_mark":         withCheckOnly(erased(SetMark(write, from, until, started))),
	"renew_waits":      erased(Renew(session, 9, 128)),
	"list_waits":       erased(ListWaits(session)),
	"begin_run":        erased(BeginRun(write, from, until, started, true)),
	"end_run":          erased(EndRun(write, true, until)),
	"end_run/failed":   erased(EndRun(write, false, until)),
	"read_locks":       erased(ReadLocks("a", "a/1", 1000, true)),
	"read_locks/first": erased(ReadLocks("", "", 1, false)),
	"list":             erased(ListPermits("a", &Permit{Name: "a", Token: token})),
	"list/first":       erased(ListPermits("a", nil)),
	"fetch_changes":    erased(FetchChanges("a", position, 5*time.Second)),
}

var answers = map[string]any{
	"open_with":           Opened{session, 15 * time.Second},
	"attach":              true,
	"attach/ended":        false,
	"close":               struct{}{},
	"close/not_primary":   Refusal{RefusedNotPrimary, "10.0.0.2:7101"},
	"close/no_hint":       Refusal{RefusedNotPrimary, ""},
	"close/view_changing": Refusal{RefusedViewChanging, ""},
	"close/busy":          Refusal{RefusedBusy, "full"},
	"close/unknown":       Refusal{RefusedUnknown, ""},
	"close/session_gone":  Refusal{RefusedSessionGone, ""},
	"close/invalid":       Refusal{RefusedInvalid, "wrong"},
	"close/denied":        Refusal{RefusedDenied, "no"},
	"status":              Status{true, 5, 2, map[uint64]Member{1: {"10.0.0.1:7101", true, false}, 2: {"10.0.0.2:7101", false, true}}},
	"status/no_view":      Status{},
	"submit": []Outcome{
		{Kind: Granted, Token: token, OthersWaiting: true}, {Kind: Queued}, {Kind: Released},
		{Kind: Released, Requeued: &Outcome{Kind: Queued}},
		{Kind: Released, Requeued: &Outcome{Kind: Granted, Token: token, OthersWaiting: true}},
		{Kind: Downgraded}, {Kind: Cancelled}, {Kind: AlreadyHeld, Token: token}, {Kind: NotHeld}, {Kind: Gone},
		{Kind: SessionGone}, {Kind: BelowFloor}, {Kind: LimitReached, Text: "full"}, {Kind: Upgraded, Token: token},
		{Kind: NotUpgraded}, {Kind: Denied, Text: "no"}, {Kind: PermitGranted, Token: token, Slot: 130}, {Kind: NoPermit},
	},
	"transfer":   []Outcome{{Kind: Released}},
	"claim":      []Outcome{{Kind: Granted, Token: token, OthersWaiting: true}},
	"claim/used": []Outcome{{Kind: NotHeld}},
	"fetch_mail/notices": Mail{Notices: []SessionNotices{{session, []Notice{
		{Kind: NoticeRevoke, Name: "a", Token: token},
		{Kind: NoticeRevoke, Name: "a", Token: token, KeepsShared: true},
		{Kind: NoticeGranted, Name: "a", Acquire: 127, Token: token, OthersWaiting: true},
		{Kind: NoticeForced, Name: "a", Token: token},
		{Kind: NoticeRecover},
		{Kind: NoticePermitGranted, Acquire: 127, Token: token, Slot: 130},
		{Kind: NoticePermitForced, Name: "a", Acquire: 127},
	}}}},
	"fetch_mail": Mail{
		[]SessionNotices{{session, []Notice{{Kind: NoticeRevoke, Name: "a", Token: token}}}},
		[]Question{{130, session, "b", Shared}},
	},
	"is_in_use":         true,
	"fetch_mail/none":   Mail{},
	"publish":           Written{},
	"publish/not_held":  Written{IsNotHeld: true},
	"publish/limit":     Written{Limit: "full"},
	"set_mark":          Written{},
	"set_mark/taken":    Written{Taken: &Mark{process, from, until, started, token}},
	"set_mark/not_held": Written{IsNotHeld: true},
	"set_mark/limit":    Written{Limit: "full"},
	"read_locks": Page{200, []Lock{{"a/2", []Party{{process, Exclusive, token, "10.0.0.7:80", time.Second}, holder}, []Party{waiter}}},
		true, &position},
	"read_locks/none": Page{Op: 200},
	"list":            PermitsPage{[]Permit{{"a", token, process, 300, 2, new(uint32(128))}, {"a", token, process, 300, 2, nil}}, true},
	"fetch_changes": Changes{[]Event{
		{201, "a", ChangeGranted, holder},
		{201, "a", ChangeDowngraded, Party{Session: session, Token: token}},
		{201, "a", ChangePublished, Party{Session: session, Token: token, Value: "10.0.0.7:80"}},
		{201, "a", ChangeReleased, Party{Session: session, Token: token}},
		{201, "a", ChangeLost, Party{Session: session, Token: token}},
		{201, "a", ChangeWaiting, waiter},
		{201, "a", ChangeLeft, Party{Session: session}},
	}, &position},
	"fetch_changes/lost":     Changes{},
	"renew_waits":            Renewed{Session: session, Stamp: 9, WaitsVersion: &waits.Version},
	"renew_waits/ended":      Renewed{Session: session, Refusal: &Refusal{Kind: RefusedSessionGone}},
	"list_waits":             waits,
	"fetch_mail/lost":        Mail{Notices: []SessionNotices{{Session: session}}},
	"begin_run":              &Written{},
	"begin_run/taken":        &Written{Taken: &Mark{process, from, until, started, token}},
	"begin_run/not_held":     &Written{IsNotHeld: true},
	"begin_run/older_member": (*Written)(nil),
	"end_run":                true,
}

type vector struct {
	// "call", "answer" or "dropped".
	kind, name string
	frame      []byte
}

// call returns the call that a response vector belongs to.
func (v vector) call() anyCall { return calls[strings.Split(v.name, "/")[0]] }

// vectors reads the frames generated by a test of the Rust types.
func vectors(t testing.TB) []vector {
	return append(vectorsIn(t, "vectors.txt"), vectorsIn(t, "transfer-vectors.txt")...)
}

func vectorsIn(t testing.TB, file string) (all []vector) {
	text, err := os.ReadFile("../../../../spec/" + file)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(string(text), "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		path, digits, _ := strings.Cut(line, " ")
		kind, name, _ := strings.Cut(path, "/")
		frame, err := hex.DecodeString(digits)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, vector{kind, name, frame})
	}
	return all
}

func TestCallsAndResponsesMatchTheRustTestVectors(t *testing.T) {
	all := vectors(t)
	if len(all) != len(calls)+len(answers)+1 {
		t.Errorf("%d vectors for %d calls and %d answers", len(all), len(calls), len(answers))
	}
	for _, v := range all {
		body, err := readFrame(bytes.NewReader(v.frame))
		if err != nil || len(body) != len(v.frame)-4 {
			t.Fatalf("%s is not one frame: %v", v.name, err)
		}
		switch v.kind {
		case "call":
			if got := calls[v.name].frame; !bytes.Equal(got, v.frame) {
				t.Errorf("call %s:\n got %x\nwant %x", v.name, got, v.frame)
			}
		case "answer":
			if got, err := v.call().read(body); err != nil || !reflect.DeepEqual(got, answers[v.name]) {
				t.Errorf("answer %s: %v\n got %+v\nwant %+v", v.name, err, got, answers[v.name])
			}
		default:
			if _, err := calls["close"].read(body); err == nil || err.Error() != "the member dropped a call: too many calls" {
				t.Errorf("a dropped call: %v", err)
			}
		}
	}
}
