package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "history.jsonl")
	check(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func expect(t *testing.T, status int, text string, arguments ...string) {
	t.Helper()
	var output strings.Builder
	if got := run(arguments, &output); got != status || !strings.Contains(output.String(), text) {
		t.Errorf("expected status %d with %q, got %d:\n%s", status, text, got, &output)
	}
}

func granted(session int, mode string, token, called, returned int) string {
	return fmt.Sprintf(`{"lock":"a","session":%d,"action":{"acquire":{"mode":%q}},"called":%d,`+
		`"returned":[%d,{"granted":{"token":%d}}]}`+"\n", session, mode, called, returned, token)
}

// released treats a return time of 0 as unknown.
func released(session, token, called, returned int) string {
	answer := "null"
	if returned != 0 {
		answer = fmt.Sprintf(`[%d,"done"]`, returned)
	}
	return fmt.Sprintf(`{"lock":"a","session":%d,"action":{"release":{"token":%d}},"called":%d,"returned":%s}`+"\n",
		session, token, called, answer)
}

// guard describes a guard that is definitely held between the two times.
func guard(session int, mode string, token, from, until int) string {
	return granted(session, mode, token, from-1, from) + released(session, token, until, until+1)
}

func held(limit, weight, token, slot, from, until int) string {
	return fmt.Sprintf(`{"semaphore":"s","permit":{"session":1,"limit":%d,"weight":%d,"token":%d,"slot":%d,`+
		`"called":%d,"returned":%d,"until":%d}}`+"\n", limit, weight, token, slot, from-1, from, until)
}

func TestEachRuleAcceptsAValidHistoryAndRejectsANearMiss(t *testing.T) {
	const x, s = "exclusive", "shared"
	first := guard(1, x, 5, 10, 20)
	promise := func(until int, dropped string) string {
		return fmt.Sprintf(`{"lock":"a","promise":{"session":1,"token":5,"mode":"exclusive","until":%d,"dropped":%s}}`+"\n", until, dropped)
	}
	end := func(called int, returned string) string {
		return fmt.Sprintf(`{"session":1,"action":"expire","called":%d,"returned":%s}`+"\n", called, returned)
	}
	start := func(from, until int) string {
		return fmt.Sprintf(`{"job":"j","start":{"session":1,"from_ms":%d,"until_ms":%d}}`+"\n", from, until)
	}
	parked := first + `{"lock":"a","transfer":{"from":5,"until":50}}` + "\n"
	claim := func(called int, token string) string {
		return fmt.Sprintf(`{"lock":"a","claim":{"from":5,"called":%d,"token":%s}}`+"\n", called, token)
	}
	claimed := parked + claim(69, "9") + guard(2, x, 9, 70, 80)
	for rule, c := range map[string]struct{ common, legal, illegal string }{
		"writers exclude each other": {first, guard(2, x, 6, 20, 30), guard(2, x, 6, 19, 30)},
		"also within a session":      {first, guard(1, x, 5, 20, 30), guard(1, x, 5, 19, 30)},
		"a writer excludes readers":  {first, guard(2, s, 6, 20, 30), guard(2, s, 6, 19, 30)},
		"readers exclude writers":    {guard(1, s, 5, 10, 20), guard(2, s, 6, 15, 30), guard(2, x, 6, 15, 30)},
		"tokens rise":                {first, guard(2, x, 6, 30, 40), guard(2, x, 4, 30, 40)},
		"a token has one session":    {first, guard(1, x, 5, 30, 40), guard(2, x, 5, 30, 40)},
		"a reader follows a writer":  {first, guard(2, s, 6, 30, 40), guard(2, s, 4, 30, 40)},
		"a downgrade is final":       {first + guard(2, s, 6, 30, 40), guard(1, s, 5, 50, 60), guard(1, x, 5, 50, 60)},
		"a session has one grant":    {guard(1, s, 5, 10, 20), guard(2, s, 4, 30, 40), guard(1, s, 4, 30, 40)},
		"a lost guard counts until its last valid moment": {
			granted(1, x, 5, 9, 10) + released(1, 5, 20, 0), guard(2, x, 6, 20, 30), guard(2, x, 6, 19, 30)},
		"a guard without a release ends with its session": {granted(1, x, 5, 9, 10) + guard(2, x, 6, 30, 40), end(25, "null"), ""},
		"an ended session gets no guard":                  {first, end(5, `[9,"done"]`), end(5, `[8,"done"]`)},
		"a promise lasts until the drop":                  {first + guard(2, s, 6, 30, 40), promise(90, "20"), promise(90, "null")},
		"weights stay within the limit":                   {held(3, 2, 5, 0, 10, 30), held(3, 1, 6, 1, 20, 40), held(3, 2, 6, 1, 20, 40)},
		"the limit of the new request counts":             {held(2, 2, 5, 0, 10, 30), held(3, 1, 6, 1, 20, 40), held(2, 1, 6, 1, 20, 40)},
		"a slot has one holder":                           {held(3, 1, 5, 0, 10, 30), held(3, 1, 6, 0, 30, 40), held(3, 1, 6, 0, 29, 40)},
		"the tokens of a slot rise":                       {held(3, 1, 5, 0, 10, 20), held(3, 1, 6, 0, 30, 40), held(3, 1, 5, 0, 30, 40)},
		"periods do not overlap":                          {start(10, 20), start(20, 30), start(19, 30)},
		"a period has one start":                          {start(10, 20), start(0, 10), start(10, 20)},
		"a parked lock waits for its deadline":            {parked, guard(2, s, 7, 50, 60), guard(2, s, 7, 49, 60)},
		"or for a claim":                                  {parked + guard(2, x, 8, 30, 40), claim(30, "null"), claim(31, "null")},
		"a claim gets the next grant":                     {claimed, guard(3, s, 10, 85, 90), guard(3, s, 7, 55, 60)},
		"a ticket works once, also in one session":        {claimed + guard(2, x, 9, 90, 95), claim(89, "null"), claim(89, "9")},
		"a claim has a new token":                         {parked + guard(1, x, 5, 60, 70), claim(59, "null"), claim(59, "5")},
	} {
		t.Run(rule, func(t *testing.T) {
			expect(t, linearizable, "linearizable", write(t, c.common+c.legal))
			expect(t, violation, "not linearizable", write(t, c.common+c.illegal))
		})
	}
}

func TestInputThatTheModelsDoNotCoverIsNeverAccepted(t *testing.T) {
	good := guard(1, "shared", 5, 10, 20)
	for _, text := range []string{"{", "{}", "[]", granted(1, "both", 5, 1, 2), granted(1, "shared", 5, 2, 1),
		`{"lock":"a","session":0,"action":{"force-release":{"token":5,"now":true}},"called":1,"returned":null}`,
		`{"lock":"a","session":1,"action":{"release":{"token":5}},"called":1,"returned":[2,"not-held"]}`,
	} {
		expect(t, unreadable, "line 3", write(t, good+text))
	}
	expect(t, unreadable, "no grant", write(t, ""))
	expect(t, unreadable, "usage")
	missing := filepath.Join(t.TempDir(), "missing")
	expect(t, unreadable, "missing", write(t, good), missing)
	expect(t, violation, "", missing, write(t, good+guard(2, "exclusive", 6, 15, 30)), write(t, good))
}

func TestASearchThatGivesUpIsUndecided(t *testing.T) {
	var hard, long strings.Builder
	for session := 1; session <= 40; session++ {
		hard.WriteString(granted(session, "shared", session, 0, 100) + released(session, session, 200, 300))
	}
	expect(t, undecided, "undecided", "-timeout=50ms", write(t, hard.String()+guard(99, "exclusive", 99, 150, 160)))
	for i := 1; i <= windowOperationsMax/2+1; i++ {
		long.WriteString(guard(1, "shared", 5, 10*i, 10*i+5))
	}
	expect(t, undecided, "undecided", write(t, long.String()))
}

// randomHistory generates overlapping calls to a correct lock and semaphore. The acquisition with the given number is
// moved.
func randomHistory(random *rand.Rand, uses, moved int) string {
	var text strings.Builder
	for i := range uses {
		at, session, mode := 1000+10*i, 1+random.IntN(4), []string{"exclusive", "shared"}[random.IntN(2)]
		if i == moved {
			at += random.IntN(400) - 200
		}
		text.WriteString(granted(session, mode, i+1, at-random.IntN(60), at+random.IntN(3)))
		text.WriteString(released(session, i+1, at+5, at+5+random.IntN(30)))
		text.WriteString(held(3, 1, i+1, i%3, at, at+random.IntN(30)))
	}
	return text.String()
}

func TestSmallWindowsGiveTheSameVerdictAsTheWholeHistory(t *testing.T) {
	verdicts := map[porcupine.CheckResult]int{}
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		objects, err := readHistory(strings.NewReader(randomHistory(random, 40, random.IntN(60))))
		check(t, err)
		for _, o := range objects {
			whole, _ := o.check(windowOperations, time.Minute)
			if parts, _ := o.check(1+random.IntN(8), time.Minute); parts != whole {
				t.Fatalf("seed %d, %s: %v in windows, %v as a whole", seed, o.name, parts, whole)
			}
			verdicts[whole]++
		}
	}
	if verdicts[porcupine.Ok] < 100 || verdicts[porcupine.Illegal] < 100 {
		t.Fatal(verdicts)
	}
}

func isLongRun() bool {
	value := os.Getenv("PLUMERIA_LONG_TESTS")
	return value != "" && value != "0"
}

func TestALongHistoryIsDecidedUpToItsLastGuard(t *testing.T) {
	uses := 5000
	if isLongRun() {
		uses = 300_000
	}
	text := randomHistory(rand.New(rand.NewPCG(1, 0)), uses, -1)
	expect(t, linearizable, fmt.Sprint(4*uses, " operations"), write(t, text))
	expect(t, violation, "token 7 of session 9", write(t, text+guard(9, "exclusive", 7, 10*uses+2000, 10*uses+2001)))
}

// Both files come from campaign rounds. The second was recorded with the bug that the last test injects.
func TestRecordedRounds(t *testing.T) {
	expect(t, linearizable, "linearizable", "testdata/paused-and-killed-clients.jsonl")
	expect(t, violation, "exclusive guard with token 503", "testdata/upgrades-beside-others.jsonl")
}

// tests/suites/linearizability/transfers.rs records these histories of the lock table.
func TestInjectedTransferAndClaimBugsAreDetected(t *testing.T) {
	expect(t, linearizable, "linearizable", "testdata/transfers.jsonl")
	for _, bug := range []string{"transfer-frees", "claims-twice", "claim-ignores-secret"} {
		expect(t, violation, "not linearizable", "testdata/"+bug+".jsonl")
	}
}

// The Go client gets the injected bug "upgrades-beside-others": it uses a shared grant for an exclusive guard.
func TestACampaignWithAnInjectedBugFails(t *testing.T) {
	programs := os.Getenv("LOCK_BIN")
	if programs == "" {
		t.Skip("LOCK_BIN does not name the directory of the binary campaign; use tests/run porcupine")
	}
	execute := func(directory string, words ...string) ([]byte, error) {
		command := exec.Command(words[0], words[1:]...)
		command.Dir = directory
		return command.CombinedOutput()
	}
	library, err := filepath.Abs("../../clients/go")
	check(t, err)
	campaign, err := filepath.Abs(filepath.Join(programs, "campaign"))
	check(t, err)
	mutants := map[string]string{}
	for file, change := range map[string][2]string{
		"lock.go": {"return (mode == Shared || g.mode == Exclusive) && ", "return "},
		// The bug needs a cached grant.
		"config.go": {"(c.Caching, HotCache)", "(c.Caching, AlwaysCache)"},
	} {
		path := filepath.Join(library, file)
		source, err := os.ReadFile(path)
		if check(t, err); !strings.Contains(string(source), change[0]) {
			t.Fatalf("%s does not contain %q", file, change[0])
		}
		mutants[path] = write(t, strings.Replace(string(source), change[0], change[1], 1))
	}
	overlay, err := json.Marshal(map[string]any{"Replace": mutants})
	check(t, err)
	work := t.TempDir()
	if output, err := execute(library, "go", "build", "-buildvcs=false", "-overlay", write(t, string(overlay)), "-o", work+"/go",
		"./internal/campaign-driver"); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	// Commands under lockctl would only add load. Setenv restores the variable after the test.
	t.Setenv("LOCK_BIN", "")
	check(t, os.Unsetenv("LOCK_BIN"))
	// The campaign stops at the first round in which the bug shows up.
	output, _ := execute(work, campaign, "--loopback", "--rounds=10", "--round-seconds=5", "--members=1", "--only=stop-client",
		"--drivers=.", "--evidence=.")
	histories, _ := filepath.Glob(work + "/seed-*/history.jsonl")
	if len(histories) == 0 {
		t.Fatalf("no round has failed:\n%s", output)
	}
	expect(t, violation, `not linearizable: lock "campaign/`, histories...)
}
