package plumeria

import (
	"context"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Most callers of a job only find out that their period is already done. A caller therefore looks at the job's latest
// run while requesting the lock, and leaves the queue once it knows enough (L35). Such a look can only make a caller
// skip the job: permission to run always comes from runRecord.begin.
//
// A busy lock alone is no reason to skip. Its holder may be another caller that is about to find the period done, or a
// process that is not running the job at all, so skipping could leave the period without a run.

const (
	// How long a job that is due waits for its lock, if the holder is not running the job.
	jobWait = 5 * time.Second
	// The delay between looks starts at the minimum and doubles up to the maximum.
	lookPauseMin, lookPauseMax = 10 * time.Millisecond, 500 * time.Millisecond
)

// looks polls a job's latest run on behalf of one call.
type looks struct {
	period Period
	// Whether the period was already over when the call began, which means that it was chosen on purpose.
	isBackfill bool
	// Cancelled by the job's caller to stop all looks.
	ctx context.Context
	// Receives the result of the first look by the call's latest waiter. Nil if the call has not had to wait.
	first chan *wire.Job
}

// begin sends the first look immediately, so that it shares a commit with the waiter's acquire. The caller must hold
// the mutex.
func (l *looks) begin(w *waiter) {
	s := w.session
	wanted := w.wanted()
	look := wire.LatestRun(s.id, wanted[0].name)
	sent := sendIfPossible(s, look)
	first := make(chan *wire.Job, 1)
	l.first = first
	w.queued = make(chan struct{})
	w.holderWait = l.holderWait(s)
	go func() {
		// Errors are ignored here, because the acquire reports them.
		var latest *wire.Job
		if sent != nil {
			latest, _ = sent.await(l.ctx)
		} else {
			latest, _ = call(l.ctx, s, look)
		}
		first <- latest
		if skip := l.awaitSkip(w, wanted, latest); skip != nil {
			s.enter()
			defer s.mu.Unlock()
			w.finish(skip)
			s.settle()
		}
	}()
}

// holderWait returns how long a job waits for the lock's holder. It stops waiting when the period ends, because a later
// run could block the next period's run. A backfill has no known successor.
func (l *looks) holderWait(s *session) time.Duration {
	if l.isBackfill {
		return jobWait
	}
	left := l.period.End.Sub(time.Unix(0, int64(s.now.wall)))
	return min(max(left, tryWait), jobWait)
}

// awaitSkip returns an error once waiting for the lock is pointless, or nil if the wait ends first.
func (l *looks) awaitSkip(w *waiter, wanted []wantedLock, latest *wire.Job) error {
	s := w.session
	name := wanted[0].name
	for pauses := 0; l.ctx.Err() == nil; pauses++ {
		if mark := l.finishedRun(latest); mark != nil {
			return &Error{Name: name, Kind: ErrInUse, done: mark}
		}
		select {
		case <-w.queued:
		case <-w.done:
			return nil
		}

		// Only the holder knows whether it has finished. The cluster shows a run as "running" until its release arrives, and
		// cannot tell a cached lock from one in use.
		if s.isUsedElsewhere(l.ctx, wanted) && (latest != nil && latest.IsRunning || l.isHeldForLong(s, name)) {
			return inUseElsewhere(wanted)
		}
		select {
		case <-time.After(exponentialBackoff(lookPauseMin, pauses, lookPauseMax)):
		case <-w.done:
			return nil
		}
		latest, _ = call(l.ctx, s, wire.LatestRun(s.id, name))
	}
	return nil
}

// isHeldForLong reports false if the access rules hide the holder.
func (l *looks) isHeldForLong(s *session, name string) bool {
	page, err := call(l.ctx, s, wire.ReadLocks(name, "", 1, false))
	if err != nil || len(page.Locks) == 0 || page.Locks[0].Name != name {
		return false
	}
	holders := page.Locks[0].Holders
	return len(holders) > 0 && holders[0].HeldFor >= jobWait
}

// awaitFirstPoll returns the mark if the first look shows that the period is done, and nil otherwise.
func (l *looks) awaitFirstPoll(ctx context.Context) *Mark {
	if l.first == nil {
		return nil
	}
	select {
	case latest := <-l.first:
		return l.finishedRun(latest)
	case <-ctx.Done():
	case <-time.After(answerWait):
	}
	return nil
}

// finishedRun returns the mark of a finished run for exactly this period, or nil. Only the cluster may judge other
// periods' marks, because the job's schedule may have changed.
func (l *looks) finishedRun(latest *wire.Job) *Mark {
	if latest == nil || !latest.IsMarked || latest.IsRunning {
		return nil
	}
	run := latest.Run
	if run.From.UnixMilli() != l.period.Start.UnixMilli() || run.Until.UnixMilli() != l.period.End.UnixMilli() {
		return nil
	}
	return markOf(run)
}

func markOf(run *wire.Mark) *Mark {
	return &Mark{Process(run.Process), Period{run.From, run.Until}, run.Started, run.Token}
}
