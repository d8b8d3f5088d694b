package plumeria

import (
	"context"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Most callers of a job only find out that their period is already done. A caller therefore looks at the job's latest
// run while requesting the lock, and leaves the queue once it knows enough (L35). Such a poll can only make a caller
// skip the job: permission to run always comes from runRecord.begin.
//
// A busy lock alone is no reason to skip. Its holder may be another caller that is about to find the period done, or a
// process that is not running the job at all, so skipping could leave the period without a run.

const (
	// How long a job that is due waits for its lock, if the holder is not running the job.
	jobWait = 5 * time.Second
	// The delay between polls starts at the minimum and doubles up to the maximum.
	pollPauseMin, pollPauseMax = 10 * time.Millisecond, 500 * time.Millisecond
)

// runPoller polls a job's latest run on behalf of one call.
type runPoller struct {
	period Period
	// Whether the caller chose a period that was already over.
	isBackfill bool
	// Cancelled by the job's caller to stop all polls.
	ctx context.Context
	// Receives the result of the first poll by the call's latest waiter. Nil if the call has not had to wait.
	first chan *wire.Job
}

// begin sends the first poll immediately, so that it shares a commit with the waiter's acquire. The caller must hold
// the mutex.
func (p *runPoller) begin(w *waiter) {
	s := w.session
	wanted := w.wanted()
	request := wire.LatestRun(s.id, wanted[0].name)
	sent := sendIfPossible(s, request)
	first := make(chan *wire.Job, 1)
	p.first = first
	w.queued = make(chan struct{})
	w.holderWait = p.holderWait(s)
	go func() {
		// Errors are ignored here, because the acquire reports them.
		var latest *wire.Job
		if sent != nil {
			latest, _ = sent.await(p.ctx)
		} else {
			latest, _ = call(p.ctx, s, request)
		}
		first <- latest
		if skip := p.awaitSkip(w, wanted, latest); skip != nil {
			s.enter()
			defer s.mu.Unlock()
			w.finish(skip)
			s.settle()
		}
	}()
}

// holderWait returns how long a job waits for the lock's holder. It stops waiting when the period ends, because a later
// run could block the next period's run. A backfill has no known successor.
func (p *runPoller) holderWait(s *session) time.Duration {
	if p.isBackfill {
		return jobWait
	}
	left := p.period.End.Sub(time.Unix(0, int64(s.now.wall)))
	return min(max(left, tryWait), jobWait)
}

// awaitSkip returns an error once waiting for the lock is pointless, or nil if the wait ends first.
func (p *runPoller) awaitSkip(w *waiter, wanted []wantedLock, latest *wire.Job) error {
	s := w.session
	name := wanted[0].name
	for pauses := 0; p.ctx.Err() == nil; pauses++ {
		if mark := p.finishedRun(latest); mark != nil {
			return &Error{Name: name, Kind: ErrInUse, done: mark}
		}
		select {
		case <-w.queued:
		case <-w.done:
			return nil
		}

		// Only the holder knows whether it has finished. The cluster shows a run as "running" until its release arrives, and
		// cannot tell a cached lock from one in use.
		if s.isUsedElsewhere(p.ctx, wanted) && (latest != nil && latest.IsRunning || p.isHeldForLong(s, name)) {
			return inUseElsewhere(wanted)
		}
		select {
		case <-time.After(exponentialBackoff(pollPauseMin, pauses, pollPauseMax)):
		case <-w.done:
			return nil
		}
		latest, _ = call(p.ctx, s, wire.LatestRun(s.id, name))
	}
	return nil
}

// isHeldForLong reports false if the access rules hide the holder.
func (p *runPoller) isHeldForLong(s *session, name string) bool {
	page, err := call(p.ctx, s, wire.ReadLocks(name, "", 1, false))
	if err != nil || len(page.Locks) == 0 || page.Locks[0].Name != name {
		return false
	}
	holders := page.Locks[0].Holders
	return len(holders) > 0 && holders[0].HeldFor >= jobWait
}

// awaitFirstPoll returns the mark if the first poll shows that the period is done, and nil otherwise.
func (p *runPoller) awaitFirstPoll(ctx context.Context) *Mark {
	if p.first == nil {
		return nil
	}
	select {
	case latest := <-p.first:
		return p.finishedRun(latest)
	case <-ctx.Done():
	case <-time.After(answerWait):
	}
	return nil
}

// finishedRun returns the mark of a finished run for exactly this period, or nil. Only the cluster may judge other
// periods' marks, because the job's schedule may have changed.
func (p *runPoller) finishedRun(latest *wire.Job) *Mark {
	if latest == nil || !latest.IsMarked || latest.IsRunning {
		return nil
	}
	run := latest.Run
	if run.From.UnixMilli() != p.period.Start.UnixMilli() || run.Until.UnixMilli() != p.period.End.UnixMilli() {
		return nil
	}
	return markOf(run)
}

func markOf(run *wire.Mark) *Mark {
	return &Mark{Process(run.Process), Period{run.From, run.Until}, run.Started, run.Token}
}
