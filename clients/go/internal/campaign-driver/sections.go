package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	plumeria "example.org/plumeria/clients/go"
)

// openSection is a critical section that keeps running until it is released, even if its lock is lost.
type openSection struct {
	*plumeria.Guard
	// Functions to run on the section's goroutine. A nil function ends the section.
	steps chan func()
	// Whether ending the section may have to wait out an outage.
	mayWait bool
	// Closed when the library's call has returned err.
	returned chan struct{}
	err      error
}

// Maximum time that Release waits for a section that may be waiting for the cluster.
const releaseWait = time.Second

func newOpenSection(mayWait bool) *openSection {
	return &openSection{steps: make(chan func()), mayWait: mayWait, returned: make(chan struct{})}
}

func (s *openSection) Release() error {
	var timeout <-chan time.Time
	if s.stop(); s.mayWait {
		timeout = time.After(releaseWait)
	}
	select {
	case <-s.returned:
	case <-timeout:
	}
	return nil
}

func (s *openSection) finish() error {
	s.stop()
	<-s.returned
	return s.err
}

func (s *openSection) stop() {
	select {
	case s.steps <- nil:
	case <-s.returned:
	}
}

// work is the body of an open section.
func (d *driver) work(id string, section *openSection, guard *plumeria.Guard) error {
	section.Guard = guard
	d.held.Store(id, section)
	fmt.Println(id, "granted", guard.Token())
	for step := <-section.steps; step != nil; step = <-section.steps {
		step()
	}
	return nil
}

// waitContext has a deadline that applies only until its timer is stopped, so that a timeout limits how long Do waits
// for the lock, but not when its critical section ends.
type waitContext struct {
	context.Context
	deadline time.Time
}

func (c waitContext) Deadline() (time.Time, bool) { return c.deadline, true }

func (c waitContext) Err() error {
	if c.Context.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}

// enter starts an open section. Its arguments are a name, a mode, a timeout and an optional maximum hold time.
func (d *driver) enter(id string, arguments []string) error {
	timeout := arguments[2]
	options := d.options(modes[arguments[1]])
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	stopTimer := func() bool { return true }
	if timeout == "0" {
		options = append(options, plumeria.MaxWait(0))
	} else if timeout != "-1" {
		ctx = waitContext{ctx, time.Now().Add(milliseconds(timeout))}
		stopTimer = time.AfterFunc(milliseconds(timeout), cancel).Stop
	}
	if len(arguments) > 3 {
		options = append(options, plumeria.MaxHold(milliseconds(arguments[3])))
	}
	section := newOpenSection(d.grace() != 0)
	defer close(section.returned)
	section.err = d.client.Do(ctx, arguments[0], func(_ context.Context, guard *plumeria.Guard) error {
		stopTimer()
		return d.work(id, section, guard)
	}, options...)
	if section.Guard != nil {
		return nil
	}
	return section.err
}

func (d *driver) job(id, name string, period time.Duration) (string, error) {
	section := newOpenSection(true)
	defer close(section.returned)
	schedule := plumeria.Schedule{Period: period, RetryAfterFailure: true}
	_, section.err = d.run(name, schedule, func(_ context.Context, run plumeria.Run) error {
		return d.work(id, section, run.Guard)
	})
	if section.Guard != nil {
		return "", nil
	}
	return "skipped", section.err
}

func (d *driver) nest(id string) (answer string, err error) {
	value, _ := d.held.Load(id)
	section, isSection := value.(*openSection)
	if !isSection {
		return "", errors.New("no block has the id " + id)
	}
	done := make(chan struct{})
	section.steps <- func() {
		defer close(done)
		answer, err = d.use(section.Name(), 1, true)
	}
	<-done
	return "nested" + strings.TrimPrefix(answer, "used"), err
}

func (d *driver) readLate(name string, count int) (string, error) {
	var older, newer *plumeria.Guard
	for range count {
		err := d.client.Do(context.Background(), name, func(_ context.Context, guard *plumeria.Guard) error {
			older, newer = newer, guard
			return nil
		}, d.options()...)
		if err != nil {
			return "", err
		}
	}
	late := fmt.Sprint("used ", older.Token(), " ", newer.Token())
	next, err := d.use(name, 1, true)
	return late + strings.TrimPrefix(next, "used"), err
}

func (d *driver) throw(name string) (answer string, err error) {
	defer func() { answer = fmt.Sprint(recover()) }()
	work := func(context.Context, *plumeria.Guard) error { panic("thrown") }
	return "", d.client.Do(context.Background(), name, work, d.options()...)
}
