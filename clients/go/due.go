package plumeria

import (
	"context"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Most callers of a job only learn that their period is done. So a caller looks at the job's latest run while it
// requests the lock, and leaves the queue once it knows enough (L35). A look can only make a caller skip: the right to
// run always comes from runRecord.begin.
//
// A busy lock alone is no reason to skip. Its holder may be another caller that is about to find the period done, or a
// program that is no run of the job, and the period would then lose its run.

const (
	// How long a job that is due waits for its lock, if the holder is not running the job.
	jobWait = 5 * time.Second
	// The pause between two looks doubles from the first of these to the second.
	lookPauseMin, lookPauseMax = 10 * time.Millisecond, 500 * time.Millisecond
)

// looks are those of one call of a job.
type looks struct {
	period Period
	// Ends all looks. The caller of the job cancels it.
	ctx context.Context
	// Receives the answer to the first look of the call's latest waiter. Nil if the call has not had to wait.
	first chan *wire.Job
}

// begin needs the mutex. It sends the first look at once, so that this shares a commit with the waiter's acquire.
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
		// The acquire reports any error.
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

// holderWait is how long a job waits for the lock's holder. The wait ends with the period, because a later run could
// prevent the next period's run. A period that is already over was chosen on purpose, and has no known successor.
func (l *looks) holderWait(s *session) time.Duration {
	if left := l.period.End.Sub(time.Unix(0, int64(s.now.wall))); left > 0 {
		return min(max(left, tryWait), jobWait)
	}
	return jobWait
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

		// Only the holder knows whether it has finished. The cluster calls a run "running" until its release arrives,
		// and cannot tell a cached lock from a used one.
		if s.isUsedElsewhere(l.ctx, wanted) && (latest != nil && latest.IsRunning || l.isHeldForLong(s, name)) {
			return inUseElsewhere(wanted)
		}
		select {
		case <-time.After(doubled(lookPauseMin, pauses, lookPauseMax)):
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

// awaitFirst returns the mark with which the first look has shown that the period is done, or nil.
func (l *looks) awaitFirst(ctx context.Context) *Mark {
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

// finishedRun returns nil for a mark of any other period. Only the cluster may judge that, because the job's schedule
// can have changed.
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
