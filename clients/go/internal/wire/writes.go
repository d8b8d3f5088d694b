package wire

import "time"

// Write identifies the grant under which a holder stores a value or a mark.
type Write struct {
	Session uint64
	Name    string
	Token   uint64
	// Increases with each of the session's writes.
	Number uint64
}

func (w Write) write(e *encoder) {
	e.uint(w.Session)
	e.string(w.Name)
	e.uint(w.Token)
	e.uint(w.Number)
}

// Written is the response to a write. The zero value means success.
type Written struct {
	IsNotHeld bool
	// Description of the limit that was reached, or "".
	Limit string
	// Another run's mark, or nil.
	Taken *Mark
}

// Mark is the record of a job's latest run.
type Mark struct {
	Process              Process
	From, Until, Started time.Time
	Token                uint64
}

// Publish attaches a value to a grant.
func Publish(w Write, value string) Call[Written] {
	encode := func(e *encoder) {
		w.write(e)
		e.string(value)
	}
	decode := func(d *decoder) Written {
		switch d.variant("Published", 3) {
		case 1:
			return Written{IsNotHeld: true}
		case 2:
			return readLimit(d)
		}
		return Written{}
	}
	return Call[Written]{method: methodPublish, encode: encode, decode: decode}
}

func readLimit(d *decoder) Written {
	if limit := d.string(); limit != "" {
		return Written{Limit: limit}
	}
	return Written{Limit: "unnamed limit"}
}

// SetMark marks a period as done.
func SetMark(w Write, from, until, started time.Time) Call[Written] {
	encode := func(e *encoder) {
		w.write(e)
		e.uint(uint64(from.UnixMilli()))
		e.uint(uint64(until.UnixMilli()))
		e.uint(uint64(started.UnixMilli()))
		e.bool(false) // Store the mark, rather than just checking it.
	}
	return Call[Written]{method: methodSetMark, encode: encode, decode: readMarked}
}

func readMarked(d *decoder) Written {
	switch d.variant("Marked", 4) {
	case 1:
		return Written{Taken: readMark(d)}
	case 2:
		return Written{IsNotHeld: true}
	case 3:
		return readLimit(d)
	}
	return Written{}
}

func readMark(d *decoder) *Mark {
	d.string()
	return &Mark{From: d.time(), Until: d.time(), Started: d.time(), Process: readProcess(d), Token: d.uint()}
}

// BeginRun is like SetMark, but for a run that ends with EndRun.
func BeginRun(w Write, from, until, started time.Time, marksOnSuccess bool) Call[*Written] {
	mark := SetMark(w, from, until, started)
	encode := func(e *encoder) {
		mark.encode(e)
		e.bool(false) // No schedule.
		e.bool(marksOnSuccess)
		e.bool(true) // The run will report its outcome.
	}
	decode := func(d *decoder) *Written {
		written, _ := readBegun(d)
		return written
	}
	return Call[*Written]{method: methodBeginRun, encode: encode, decode: decode}
}

// Job is a job's latest run.
type Job struct {
	Run *Mark
	// Whether the run's period counts as done, and whether the run still holds its lock.
	IsMarked, IsRunning bool
}

// LatestRun is a BeginRun without a grant, which stores nothing. The response is nil if the job has no recorded run.
func LatestRun(session uint64, name string) Call[*Job] {
	attempt := BeginRun(Write{Session: session, Name: name}, time.UnixMilli(0), time.UnixMilli(1), time.UnixMilli(0), false)
	decode := func(d *decoder) *Job {
		_, latest := readBegun(d)
		return latest
	}
	return Call[*Job]{method: methodBeginRun, encode: attempt.encode, decode: decode}
}

func readBegun(d *decoder) (written *Written, latest *Job) {
	if !d.bool() {
		return nil, nil
	}
	written = new(readMarked(d))
	if d.bool() {
		latest = readJob(d)
	}
	return written, latest
}

// Variants of a run's outcome, and the total number of variants.
const runRunning, runSucceeded, runFailed, runOutcomeCount = 0, 1, 2, 5

func readJob(d *decoder) *Job {
	job := &Job{Run: readMark(d), IsMarked: d.bool()}
	outcome := d.variant("RunOutcome", runOutcomeCount)
	job.IsRunning = outcome == runRunning
	if outcome == runFailed && d.bool() {
		d.uint32()
	}
	if d.bool() {
		d.time()
	}
	if d.bool() {
		_, _, _ = d.string(), d.string(), d.time()
	}
	return job
}

// EndRun reports the outcome of the run that began with this write. The response says whether it was stored.
func EndRun(w Write, hasSucceeded bool, ended time.Time) Call[bool] {
	encode := func(e *encoder) {
		e.uint(w.Session)
		e.string(w.Name)
		e.uint(w.Number)
		if hasSucceeded {
			e.uint(runSucceeded)
		} else {
			e.uint(runFailed)
			e.bool(false) // No exit status.
		}
		e.uint(uint64(ended.UnixMilli()))
	}
	return Call[bool]{method: methodEndRun, encode: encode, decode: (*decoder).bool}
}

func (d *decoder) time() time.Time { return time.UnixMilli(int64(d.uint())) }
