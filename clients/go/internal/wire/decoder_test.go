package wire

import (
	"bytes"
	"errors"
	"math/big"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
)

func answerVectors(t testing.TB) (some []vector) {
	for _, v := range vectors(t) {
		if v.kind == "answer" {
			some = append(some, v)
		}
	}
	return some
}

func TestATruncatedResponseOrOneWithTrailingBytesIsMalformed(t *testing.T) {
	for _, v := range answerVectors(t) {
		body := v.frame[4:]
		wrong := [][]byte{append(slices.Clip(body), 0)}
		for length := range body {
			wrong = append(wrong, body[:length])
		}
		for _, bytes := range wrong {
			if _, err := v.call().read(bytes); !errors.Is(err, ErrMalformed) {
				t.Errorf("%s with %d of %d bytes: %v", v.name, len(bytes), len(body), err)
			}
		}
	}
}

func mutated(random *rand.Rand, original []byte) []byte {
	bytes := slices.Clone(original)
	for n := 1 + random.IntN(3); n > 0 && len(bytes) > 0; n-- {
		switch at := random.IntN(len(bytes)); random.IntN(4) {
		case 0:
			bytes[at] = byte(random.IntN(256))
		case 1:
			bytes[at] = byte(random.IntN(20))
		case 2:
			bytes = slices.Delete(bytes, at, at+1)
		default:
			// Insert a number of arbitrary size, such as a huge length.
			e := &encoder{bytes[:at:at]}
			e.uint128(Uint128{random.Uint64() >> random.IntN(64), uint64(random.IntN(5) / 4)})
			bytes = append(e.bytes, bytes[at+1:]...)
		}
	}
	return bytes
}

// readAnyAnswer checks the invariants that must hold for any input, besides not panicking.
func readAnyAnswer(t *testing.T, call anyCall, body []byte) (isAccepted bool) {
	answer, err := call.read(body)
	if err != nil && !errors.Is(err, ErrMalformed) && !strings.HasPrefix(err.Error(), "the member dropped a call") {
		t.Fatalf("%x: %v", body, err)
	}
	if changes, ok := answer.(Changes); ok {
		for _, event := range changes.Events {
			if event.Kind >= changeCount || event.Party.Mode > Exclusive {
				t.Fatalf("%x: %+v", body, event)
			}
		}
	}
	return err == nil
}

func TestDamagedAnswersCauseNoPanicAndLittleAllocation(t *testing.T) {
	const rounds = 2000
	random := rand.New(rand.NewPCG(1, 0))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	all, accepted := answerVectors(t), 0
	for _, v := range all {
		for range rounds {
			if readAnyAnswer(t, v.call(), mutated(random, v.frame[4:])) {
				accepted++
			}
		}
	}
	runtime.ReadMemStats(&after)
	total := len(all) * rounds
	if each := (after.TotalAlloc - before.TotalAlloc) / uint64(total); each > 4096 || accepted == 0 || accepted > total/2 {
		t.Errorf("%d bytes allocated for each answer, and %d of %d accepted", each, accepted, total)
	}
}

// Run it with: go test -fuzz . ./internal/wire
func FuzzAnswers(f *testing.F) {
	for _, v := range answerVectors(f) {
		f.Add(v.frame[4:])
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		for _, call := range calls {
			readAnyAnswer(t, call, body)
		}
	})
}

func TestIntegersOfAllSizesAreEncodedAsVarints(t *testing.T) {
	random := rand.New(rand.NewPCG(2, 0))
	for range 5000 {
		n := Uint128{random.Uint64() >> random.IntN(65), random.Uint64() >> random.IntN(128)}
		e := &encoder{}
		e.uint128(n)
		got, want := new(big.Int), new(big.Int).SetUint64(n.High)
		want.Lsh(want, 64).Or(want, new(big.Int).SetUint64(n.Low))
		for at, b := range e.bytes {
			got.Or(got, new(big.Int).Lsh(big.NewInt(int64(b&0x7f)), uint(7*at)))
		}
		wide, narrow := &decoder{bytes: e.bytes}, &decoder{bytes: e.bytes}
		wide.skipUint128()
		if low := narrow.uint(); got.Cmp(want) != 0 || wide.err != nil || len(wide.bytes) > 0 ||
			(narrow.err == nil) != (n.High == 0) || n.High == 0 && low != n.Low {
			t.Fatalf("%v has the bytes %x", n, e.bytes)
		}
	}
}

func TestOnlyACompleteWelcomeIsAcceptedAndNoneCausesAPanic(t *testing.T) {
	welcome := []byte("PLUMERIA\x01\x00\x00" + strings.Repeat("c", 16) + "\x02\x01\x00\x00\x00\x00\x00\x00" +
		"\x04\x00\x0b\x00\x00\x00")
	if read, err := readWelcome(bytes.NewReader(welcome)); read.Member != 258 || err != nil ||
		read.Cluster.String() != strings.Repeat("63", 16) {
		t.Fatal(read, err)
	}
	for length := range welcome {
		if _, err := readWelcome(bytes.NewReader(welcome[:length])); err == nil {
			t.Errorf("%d bytes are accepted", length)
		}
	}
	random := rand.New(rand.NewPCG(3, 0))
	for range 5000 {
		damaged := mutated(random, welcome)
		if _, err := readWelcome(bytes.NewReader(damaged)); err == nil && !bytes.HasPrefix(damaged, welcome[:11]) {
			t.Errorf("%q is accepted", damaged)
		}
	}
}

func TestOnlyTheByte1AfterTheRevisionAllowsSpares(t *testing.T) {
	head := "PLUMERIA\x01\x00\x00" + strings.Repeat("c", 24)
	tails := map[string]bool{"": false, "\x00": false, "\x02": false, "\x01": true, "\x01\x07": true}
	for tail, isAllowed := range tails {
		rest := "\x0b\x00\x00\x00" + tail
		frame := append([]byte(head), byte(len(rest)), 0)
		read, err := readWelcome(bytes.NewReader(append(frame, rest...)))
		if err != nil || read.AllowsSpares != isAllowed {
			t.Errorf("a revision followed by %q gives %+v, %v", tail, read, err)
		}
	}
}

func TestOnlyAVotingReplicaThatIsInSyncCanBeThePrimary(t *testing.T) {
	const roleLearner = 5
	// Member ID, cluster, role, the serving flag, no reason, and a view with its number, primary and in-sync members.
	e := &encoder{[]byte{1, 1, 0, 1, 0, 1, 7, 1, 4, 1, 2, 4, 5, 5}}
	for i, role := range []uint64{rolePrimary, roleBackup, roleBackup, roleWitness, roleLearner} {
		e.uint(uint64(i + 1))
		e.string("")
		e.uint(role)
	}
	d := &decoder{bytes: append(e.bytes, 0, 0, 0, 0, 0, 0)}
	status := GetStatus().decode(d)
	for id := uint64(1); id <= 5; id++ {
		if d.err != nil || status.Members[id].CanBePrimary != (id <= 2) {
			t.Errorf("member %d: %+v, %v", id, status, d.err)
		}
	}
}
