package plumeria

import (
	"context"
	"errors"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// Schedule divides time into periods, counted from the Unix epoch (UTC) on the caller's clock.
type Schedule struct {
	// Period is the length of a period, from 1 ms to 366 days.
	Period time.Duration
	// Offset shifts the period boundaries. It must be shorter than the period.
	Offset time.Duration
	// RetryAfterFailure marks the period only once the job has succeeded. After a failure or crash, another caller runs
	// the job again, so it may run more than once.
	RetryAfterFailure bool
}

// Period is the time from Start up to, but not including, End.
type Period struct{ Start, End time.Time }

// Job describes a run for [Client.RunJob].
type Job struct {
	// Name is the name of the job and its lock.
	Name string
	// Period must last from 1 ms to 366 days, and start at most 5 minutes in the future. The job is skipped if the
	// period starts before the end of the last marked period. See also [Schedule.PeriodAt].
	Period Period
	// RetryAfterFailure has the same meaning as in [Schedule].
	RetryAfterFailure bool
	// MaxHold works like the [MaxHold] option, except that zero means no limit.
	MaxHold time.Duration
}

// Run is the argument that [Client.RunOnce] passes to a job.
type Run struct {
	// Guard holds the exclusive lock named after the job.
	Guard  *Guard
	Period Period
}

// Once is the result of [Client.RunOnce].
type Once struct {
	// Ran reports whether this call started the job.
	Ran bool
	// Period is the period that the call counts towards.
	Period Period
	// Done describes the run that marked this period or a later one. If the job was skipped and Done is nil, another run
	// is still active, or something else is holding the job's lock.
	Done *Mark
}

// JobResult is the result of [Client.RunJob].
type JobResult struct {
	Once
	// Active is the holder of the job's lock if another run is still active. It is nil if that run has just finished,
	// or if the access rules do not allow listing the lock.
	Active *Holder
}

// Mark is the record of a job's latest run.
type Mark struct {
	Process
	Period Period
	// Started is when the run started, according to its host's clock.
	Started time.Time
	// Token is the run's fencing token.
	Token uint64
}

// RunOnce runs job unless another caller has already started it in the current period, or is still running it. At most
// one caller starts the job in each period. Skipping the job is not an error. The call never waits for another run, but
// waits up to 5 s for any other holder of the job's lock.
//
// Schedulers can tick slightly early, so a call in the last second of a period (or its last tenth, if that is shorter)
// waits for the next period and counts towards it.
//
// The job runs under an exclusive lock of the same name. Its context and the returned error behave as in [Client.Do].
// Operators see the run as failed if job returns an error or panics, and as lost if it loses its lock before finishing.
// During an outage, RunOnce keeps trying to report a success until the guard is lost.
func (c *Client) RunOnce(ctx context.Context, name string, schedule Schedule,
	job func(context.Context, Run) error) (Once, error) {
	return c.RunOnceWith(ctx, name, schedule, job)
}

// RunOnceWith is like [Client.RunOnce], but also accepts the options of [Client.RunJobWith].
func (c *Client) RunOnceWith(ctx context.Context, name string, schedule Schedule,
	job func(context.Context, Run) error, given ...Option) (Once, error) {
	now := time.Unix(0, int64(c.config.clock().wall))
	period, err := schedule.PeriodAt(now.Add(min(schedule.Period/10, earlyCallMax)))
	if err != nil {
		return Once{}, err
	}
	if err := c.awaitPeriod(ctx, name, period.Start.Sub(now)); err != nil {
		return Once{Period: period}, markNotStarted(err)
	}
	current := Job{Name: name, Period: period, RetryAfterFailure: schedule.RetryAfterFailure}
	once, err := c.runJob(ctx, current, periodFromClock, job, given)
	// Two periods from the same schedule are either equal or disjoint.
	if mark := once.Done; mark != nil && mark.Period.Start.Before(period.End) &&
		!(mark.Period.Start.Equal(period.Start) && mark.Period.End.Equal(period.End)) {
		c.warn("plumeria: the job %q was skipped, because a run with another period or offset already covers the "+
			"current period; give each job its own name, or run 'lockctl delete-mark' after changing the schedule",
			name)
	}
	return once, err
}

// Maximum time by which a call may precede the period that it counts towards.
const earlyCallMax = time.Second

// awaitPeriod delays a call that has arrived early until its period starts.
func (c *Client) awaitPeriod(ctx context.Context, name string, early time.Duration) error {
	if early <= 0 {
		return nil
	}
	select {
	case <-time.After(early):
		return nil
	case <-ctx.Done():
		return &Error{Name: name, Kind: ctx.Err(), Reason: "the call was waiting for the job's period to start"}
	case <-c.context.Done():
		return errClosed
	}
}

// RunJob is like [Client.RunOnce], but takes a period with an arbitrary start and end, such as a month or a local day.
// Its result also identifies any run that is still active.
func (c *Client) RunJob(ctx context.Context, job Job, work func(context.Context, Run) error) (JobResult, error) {
	return c.RunJobWith(ctx, job, work)
}

// RunJobWith is like [Client.RunJob], but also accepts [OutageGrace], [MaxHold] and [Allow]. With a grace period, the
// call stops waiting for a primary when the job's period ends, unless that period was already over.
func (c *Client) RunJobWith(ctx context.Context, job Job, work func(context.Context, Run) error,
	given ...Option) (JobResult, error) {
	once, err := c.runJob(ctx, job, periodFromCaller, work, given)
	result := JobResult{Once: once}
	if err == nil && !once.Ran && once.Done == nil {
		if state, err := c.Inspect(ctx, job.Name); err == nil && len(state.Holders) > 0 {
			result.Active = &state.Holders[0]
		}
	}
	return result, err
}

// periodSource says who chose a job's period. Only the caller chooses a past period on purpose.
type periodSource int

const (
	periodFromClock periodSource = iota
	periodFromCaller
)

func (c *Client) runJob(ctx context.Context, job Job, source periodSource, work func(context.Context, Run) error,
	given []Option) (once Once, err error) {
	once.Period = job.Period
	defer func() {
		if err != nil && !once.Ran {
			err = markNotStarted(err)
		}
	}()
	if err := job.Period.check(); err != nil {
		return once, err
	}
	o := options{isTry: true, isSection: true, maxHold: job.MaxHold, hasMaxHold: job.MaxHold != 0}
	o.periodLeft = job.Period.End.Sub(time.Unix(0, int64(c.config.clock().wall)))
	for _, option := range given {
		switch option.(type) {
		case OutageGrace, MaxHold, allowed:
			o = option.apply(o)
		default:
			return once, invalid("a job accepts only the options OutageGrace, MaxHold and Allow, not %T", option)
		}
	}
	polling, stopPolling := context.WithCancel(c.context)
	defer stopPolling()
	isBackfill := source == periodFromCaller && o.periodLeft <= 0
	o.poller = &runPoller{period: job.Period, isBackfill: isBackfill, ctx: polling}
	guard, err := c.acquireOne(ctx, job.Name, []Option{NeverCache}, o)
	if errors.Is(err, ErrInUse) && !errors.Is(err, context.DeadlineExceeded) {
		if skip, isOwn := errors.AsType[*Error](err); isOwn {
			once.Done = skip.done
		}
		return once, nil
	} else if err != nil {
		return once, err
	}
	hasResult := false
	defer func() {
		if !once.Ran && !errors.Is(err, ErrLost) {
			guard.reportUnstartedJob(err)
		}
		if loss := guard.Release(); once.Ran && !hasResult && (loss == nil || err != loss) {
			err = withLoss(ctx, err, loss)
		}
	}()
	if once.Done = o.poller.awaitFirstPoll(ctx); once.Done != nil {
		return once, nil
	}
	stopPolling()
	record := runRecord{guard: guard, job: job, started: time.Unix(0, int64(c.config.clock().wall))}
	if once.Done, err = record.begin(ctx); err != nil || once.Done != nil {
		return once, err
	}
	// This also reports a panic as a failure.
	defer record.fail()
	if guard.grace > 0 {
		// After an outage, the response may arrive before the lease is renewed.
		if err = guard.confirm(ctx, false); err != nil {
			return once, err
		}
	}
	guard.onRunConfirmed()
	once.Ran = true
	err = guard.run(ctx, sectionWork, func(ctx context.Context) error { return work(ctx, Run{guard, job.Period}) })
	if err != nil {
		return once, err
	}
	hasResult = true
	return once, record.succeed(ctx)
}

const periodMax = 366 * 24 * time.Hour

func (p Period) check() error {
	if p.Start.Unix() < 0 {
		return invalid("the period must start and end after 1970, but Start is %s", p.Start.Format(time.RFC3339))
	}
	if p.End.Before(p.Start) {
		return invalid("the period must end after it starts")
	}
	if length := p.End.Sub(p.Start); length > periodMax || p.End.UnixMilli() <= p.Start.UnixMilli() {
		return outOfRange("the period", length, time.Millisecond, periodMax)
	}
	return nil
}

// PeriodAt returns the period that contains now.
func (s Schedule) PeriodAt(now time.Time) (Period, error) {
	length := s.Period.Milliseconds()
	offset := s.Offset.Milliseconds()
	ms := now.UnixMilli()
	switch {
	case length < 1 || s.Period > periodMax:
		return Period{}, outOfRange("the period", s.Period, time.Millisecond, periodMax)
	case s.Offset < 0:
		return Period{}, negativeValueError("the offset", readable(s.Offset))
	case offset >= length:
		return Period{}, invalid("the offset must be shorter than the period (%s), not %s",
			readable(s.Period), readable(s.Offset))
	case ms < offset:
		return Period{}, invalid("the period would start before 1970; check the system clock")
	}
	start := ms - (ms-offset)%length
	return Period{time.UnixMilli(start), time.UnixMilli(start + length)}, nil
}

// runRecord records a run in the cluster.
type runRecord struct {
	guard   *Guard
	job     Job
	started time.Time
	write   wire.Write
	// Whether the cluster is still waiting for the outcome.
	isOpen bool
}

// begin returns another run's mark, or nil if the period belongs to this run (L35).
func (r *runRecord) begin(ctx context.Context) (done *Mark, err error) {
	if r.write, err = r.guard.beginWrite(); err != nil {
		return nil, err
	}
	period := r.job.Period
	retries := r.job.RetryAfterFailure
	answer, err := ask(ctx, r.guard.hold, wire.BeginRun(r.write, period.Start, period.End, r.started, retries))
	if err != nil {
		return nil, err
	} else if answer == nil {
		return nil, &Error{Name: r.job.Name, Kind: ErrUnavailable,
			Reason: "the primary neither began nor rejected the run; this is a bug, so please report it"}
	}
	r.isOpen = true
	if answer.Taken != nil {
		return markOf(answer.Taken), nil
	}
	return nil, r.guard.writeError(*answer)
}

// succeed reports a successful run. It fails if the work may be incomplete, or if the period could not be marked. A
// success is reported even if the caller's context is done.
func (r *runRecord) succeed(caller context.Context) (err error) {
	if err := r.guard.confirmWork(caller); err != nil {
		r.isOpen = false
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if r.guard.grace > 0 {
		// A cancelled call waits only as long as it would without a grace period.
		go func(cancelled <-chan struct{}) {
			select {
			case <-cancelled:
				left, _ := r.guard.timeLeft()
				sleep(ctx, left)
				cancel()
			case <-ctx.Done():
			}
		}(caller.Done())
	}
	if r.report(ctx, true) || !r.job.RetryAfterFailure {
		return nil
	}
	if r.write, err = r.guard.beginWrite(); err != nil {
		return err
	}
	// The cluster no longer has this run, or has stored another outcome for it.
	answer, err := ask(ctx, r.guard.hold, wire.SetMark(r.write, r.job.Period.Start, r.job.Period.End, r.started))
	if err != nil {
		return err
	}
	return r.guard.writeError(answer)
}

// fail reports a failure, unless the run already has an outcome. It stops waiting before the lease expires, because the
// release would otherwise report finished work as lost.
func (r *runRecord) fail() {
	left, _ := r.guard.timeLeft()
	ctx, cancel := context.WithTimeout(context.Background(), min(r.guard.session.answerTimeout(), left/2))
	defer cancel()
	r.report(ctx, false)
}

// report sends the run's outcome, only once, and returns whether the cluster stored it. A run without an outcome counts
// as lost.
func (r *runRecord) report(ctx context.Context, hasSucceeded bool) bool {
	if !r.isOpen {
		return false
	}
	r.isOpen = false
	ended := time.Unix(0, int64(r.guard.session.config.clock().wall))
	isStored, err := ask(ctx, r.guard.hold, wire.EndRun(r.write, hasSucceeded, ended))
	return err == nil && isStored
}
