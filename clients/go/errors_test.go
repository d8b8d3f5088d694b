package plumeria

import (
	"errors"
	"os"
	"strings"
	"testing"

	"example.org/plumeria/clients/go/internal/wire"
)

func TestEachRefusalHasItsSpecifiedClass(t *testing.T) {
	kinds := map[string]wire.RefusalKind{
		"NotPrimary": wire.RefusedNotPrimary, "Busy": wire.RefusedBusy,
		"Invalid": wire.RefusedInvalid, "Denied": wire.RefusedDenied,
	}
	examples := 0
	for line := range strings.SplitSeq(string(must(os.ReadFile("../../spec/errors.txt"))(t)), "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		examples++
		words := strings.SplitN(line, " ", 3)
		kind, isKnown := kinds[words[1]]
		equal(t, isKnown, true)
		err := refused(ErrUnavailable, &wire.Refusal{Kind: kind, Text: words[2]})
		if errors.Is(err, ErrLimit) != (words[0] == "limit") {
			t.Errorf("wrong class: %s", line)
		}
	}
	equal(t, examples > 0, true)
}
