package plumeria

import (
	"context"
	"time"

	"example.org/plumeria/clients/go/internal/wire"
)

// A process that hangs keeps its connections open, but a client must not leave a primary that is only slow.
// So it asks another member for its view, and leaves if that view has a new primary.

const (
	// After this time without an answer, the client asks another member whether the server is still
	// the primary. The members need less time to replace a silent one.
	suspicionTime = 500 * time.Millisecond
	// Questions in a row to one member. That member may be cut off together with the server.
	questionsEach = 3
)

// waited returns the longest time for which an answer has been due. It is negative while only a keep-alive is
// unanswered, and the primary may still hold back that answer.
func (k *link) waited() time.Duration {
	if len(k.keepAlives) == 0 {
		return k.oldestCall()
	}
	waited := k.session.now.mono - k.keepAlives[0].mono - k.session.lease.tick()
	if len(k.submissions)+len(k.calls) == 0 {
		return waited
	}
	return longer(waited, k.oldestCall())
}

// untilSuspect returns the time after which to ask other members if no answer arrives. All clients of a
// member that hangs notice it at the same time, so each waits for its own part of the spread (L32).
func (k *link) untilSuspect() time.Duration {
	s := k.session
	return longer(k.patientUntil-s.now.mono, suspicionTime+k.partOf(s.pace.spread)-k.waited())
}

func (k *link) partOf(spread time.Duration) time.Duration {
	return time.Duration(k.lot * float64(spread))
}

// awaitEnd returns when the connection or the session has ended. It reports whether the client has
// waited for its part of the spread. Then others may have a connection to the next primary.
func (k *link) awaitEnd(others *dials) (hasWaited bool) {
	for {
		select {
		case <-k.suspected:
		case <-k.renewed:
			k.keepSpare(others)
			continue
		case <-k.conn.Done():
			return false
		case <-k.session.context.Done():
			return false
		}
		if isReplaced := k.checkView(others); k.conn.Err() != nil {
			return isReplaced || k.conn.Err() == errSilent
		}
		k.session.enter()
		successor := k.successor
		k.session.mu.Unlock()
		others.trim(successor)
	}
}

// checkView asks other members until the server answers or its connection ends.
func (k *link) checkView(others *dials) (isReplaced bool) {
	s, c := k.session, k.session.client
	ctx, cancel := context.WithCancel(s.context)
	defer cancel()
	go func() {
		select {
		case <-k.conn.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	endpoints := without(c.route.endpointsAfter(k.conn), k.conn.Endpoint)
	for answers, failures, doubts := 0, 0, 0; len(endpoints) > 0 && ctx.Err() == nil; {
		s.enter()
		isSuspect, view, spread, next := k.untilSuspect() <= 0, k.view, s.pace.spread, time.Now().Add(k.waited()/4)
		s.mu.Unlock()
		// Otherwise the questions of many clients would slow the members further.
		next = next.Add(random(spread))
		if !isSuspect {
			break
		}
		endpoint := endpoints[(answers/questionsEach+failures)%len(endpoints)]
		// The member of the spare connection may be cut off if it does not serve.
		if spare := others.spare(); spare != "" && doubts < questionsEach {
			endpoint = spare
		}
		status, err := askStatus(ctx, others, endpoint, c.dialTimeout(len(endpoints), failures)+spread)
		if !status.IsServing {
			doubts++
		}
		switch {
		case err != nil:
			failures++
		case status.IsServing && status.View > view && status.Primary != k.conn.Member:
			k.conn.Close(&wire.Refusal{Kind: wire.RefusedNotPrimary, Text: status.Members[status.Primary]})
			return true
		default:
			answers++
		}
		sleep(ctx, time.Until(next))
	}
	return false
}

// askStatus keeps the connection, for the next question and for the session.
func askStatus(ctx context.Context, others *dials, endpoint string, timeout time.Duration) (wire.Status, error) {
	dialled, err := others.await(ctx, endpoint, timeout)
	if late, isOvertaken := err.(overtaken); isOvertaken {
		dialled, err = others.await(ctx, string(late), timeout)
	}
	if err != nil {
		return wire.Status{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	status, err := wire.Do(ctx, dialled.conn, wire.GetStatus())
	if err == context.DeadlineExceeded && !others.keepsSpare {
		// The connection may be broken, so the next question dials again. In a large cluster, that would add load.
		dialled.conn.Close(errSilent)
	}
	return status, err
}
