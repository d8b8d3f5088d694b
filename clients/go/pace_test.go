package plumeria

import (
	"os"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestL32ClientPacingMatchesTheSharedTraces(t *testing.T) {
	traces := strings.Split(string(must(os.ReadFile("../../spec/pacing.txt"))(t)), "\ntrace ")[1:]
	equal(t, len(traces) > 0, true)
	for _, trace := range traces {
		var k *link
		for row := range strings.SplitSeq(strings.TrimSpace(trace), "\n") {
			words := strings.Fields(row)
			count := func(at int) int { return must(strconv.Atoi(words[at]))(t) }
			ms := func(at int) time.Duration { return time.Duration(count(at)) * time.Millisecond }
			if k == nil {
				c := &Client{config: Config{Lease: ms(1)}}
				k = &link{session: &session{client: c, config: &c.config, lease: lease{length: ms(1)}},
					jitterFraction: float64(count(2)) / 100}
				continue
			}
			s, found := k.session, time.Duration(-1)
			switch words[0] {
			case "renewed":
				s.pace.onRenewed(ms(1), ms(2), s.lease)
				found = s.pace.spread
			case "interval":
				s.waitingCount, k.keepAliveSendTimes, s.pace.lastKeepAliveAt =
					count(1), make([]*instant, count(2)), time.Hour
				found = k.nextKeepAlive() - time.Hour
			case "timeout":
				found = s.silenceTimeout()
			case "dial":
				found = s.client.dialTimeout(count(1), count(2)) + s.pace.spread
			case "welcome":
				found = welcomeTimeout(s.lease.length)
			case "late":
				found = s.renewalDue()
			case "answered":
				k.averageSubmitTime.add(ms(1))
				found = k.suspicionTimeout()
			case "status":
				k.averageStatusTime.add(ms(1))
				found = k.suspicionTimeout()
			case "pause":
				found = s.pace.retryPause(count(1), k.jitterFraction, retryPauseLimit(s.lease.length))
			case "quiet":
				found = s.pace.quietTime()
			case "probe":
				found = s.pace.probeInterval(count(1) == 1)
			case "slack":
				found = s.pace.statusSlack(count(1) == 1)
			case "patience":
				found = s.pace.dialPostponement(s.lease.length)
			case "redial":
				found = redialInterval(s.lease.length)
			case "delay":
				found = s.pace.jitter(searchDelayMax, k.jitterFraction)
			case "upkeep":
				found = s.pace.firstUpkeepAge(s.lease.length, count(1) == 1, k.jitterFraction)
			case "refill":
				found = refillDelay(count(1))
			case "blind":
				found = time.Duration(blindDials(count(1))) * time.Millisecond
			}
			if found < 0 || found.Truncate(time.Millisecond) != ms(len(words)-1) {
				t.Fatalf("%s: %q gives %v", strings.Fields(trace)[0], row, found)
			}
		}
	}
}
