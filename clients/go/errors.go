package plumeria

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// These are the kinds of error that calls return. Check for them with [errors.Is].
var (
	// ErrInUse means that the lock or semaphore was in use during a try-acquire, or until a wait's deadline.
	ErrInUse = errors.New("in use")
	// ErrNotStarted means that [Client.Do] or a similar call failed before calling its work. The error also matches its
	// cause. If work returns such an error from a nested call, the outer error does not match ErrNotStarted.
	ErrNotStarted = errors.New("the work did not start")
	// ErrLost means that a guard became invalid while it was in use. See also [Guard.Err].
	ErrLost = errors.New("lost")
	// ErrReleased means that the application has released or transferred the guard.
	ErrReleased = errors.New("released")
	// ErrClosed means that the application has closed the client.
	ErrClosed = errors.New("the client is closed")
	// ErrUnavailable means that no primary responded.
	ErrUnavailable = errors.New("no primary is available")
	// ErrDenied means that a certificate was rejected, or that the access rules forbid the call.
	ErrDenied = errors.New("denied")
	// ErrLimit means that a quota or cluster limit was reached. For a session or a watch, the error can also match
	// ErrDenied, ErrInvalid or ErrUnavailable, so check for ErrLimit first.
	ErrLimit = errors.New("limit reached")
	// ErrInvalid means that an argument, environment variable or TLS file is invalid, or that the cluster rejected a
	// request as invalid.
	ErrInvalid = errors.New("invalid")
	// ErrTooOld means that the members run a version that is too old for this library.
	ErrTooOld = errors.New("the members are too old")
	// ErrStaleToken means that the fence has already seen a later holder. The guard is invalid.
	ErrStaleToken = errors.New("stale token")
	// ErrTokenRegressed means that a fence rejected a guard that is still valid. Retrying will not help.
	ErrTokenRegressed = errors.New("tokens have regressed")
	// ErrUnsafeTransaction means that a fence cannot protect this transaction.
	ErrUnsafeTransaction = errors.New("unsafe transaction")
	// ErrTicketSpent means that the ticket was already used, has expired, or was invalidated by an operator.
	ErrTicketSpent = errors.New("the ticket is no longer valid")
	// ErrTransferUnknown means that a transfer got no response, so the lock may be parked. The error also matches
	// ErrUnavailable.
	ErrTransferUnknown = errors.New("the outcome of the transfer is unknown")
)

// Error is the error type returned by this package.
//
// If a call fails because its context is done, the error matches the context's error. It also matches [ErrUnavailable]
// if the client had no primary at that moment, or if the deadline passed before the request got a response.
type Error struct {
	// Name is the name of the lock or semaphore, or "". For a lock set, it is a lock that this client is using, or else
	// the first lock.
	Name string
	// Kind is one of this package's Err variables, or a context error.
	Kind error
	// Reason is a human-readable description of the cause.
	Reason string
	// Holder is another client that held the lock or a permit just after a [MaxWait] expired, or nil. A try-acquire or
	// a context deadline never reports one.
	Holder *Process

	// The names in a lock set, which replace Name in the message.
	lockSetNames string
	// The mark showing that a job's period is done, or nil.
	done *Mark
	// The context error that stopped a search for the primary. It follows the kind in the message.
	contextError error
	// An additional error that this one matches.
	alsoMatches error
	// The error returned by the application's work, or the details of a refusal. This error matches it too.
	inner error
	// Whether the application cancelled the work. If not, any cancellation was caused by losing the lock.
	isCancelled bool
	// Whether it was a permit, rather than a lock, that was lost.
	isPermit bool
	// Whether it matches ErrNotStarted.
	isBeforeStart bool
}

func (e *Error) Error() string {
	if state, isState := e.stateOfName(); isState {
		return fmt.Sprintf("plumeria: %q is %s", e.Name, state)
	}
	parts := []string{"plumeria"}
	if e.lockSetNames != "" {
		parts = append(parts, e.lockSetNames)
	} else if e.Name != "" {
		parts = append(parts, fmt.Sprintf("%q", e.Name))
	}
	if !e.reasonStandsAlone() {
		parts = append(parts, e.kindText())
	}
	if e.Reason != "" {
		parts = append(parts, e.Reason)
	}
	return strings.Join(parts, ": ")
}

// stateOfName returns the rest of the sentence "NAME is ...", if the error is about a name that is in use.
func (e *Error) stateOfName() (state string, isState bool) {
	if e.Name == "" || e.lockSetNames != "" {
		return "", false
	} else if e.Kind == ErrInUse && e.Reason == "" {
		return "in use; retry later, or wait for it", true
	}
	if state, isState = strings.CutPrefix(e.Reason, "it is "); !isState {
		return "", false
	}
	if e.Kind == context.DeadlineExceeded || e.Kind == context.Canceled {
		fact, _, _ := strings.Cut(state, "; ")
		return fmt.Sprintf("%s (%v)%s", fact, e.Kind, state[len(fact):]), true
	}
	return state, e.Kind == ErrInUse
}

// kindText describes the kind with a subject, such as "the lock", that the reason can refer to.
func (e *Error) kindText() string {
	switch {
	case e.Kind == ErrLost && e.isPermit:
		return "the permit is lost"
	case e.Kind == ErrLost:
		return "the lock is lost"
	case e.Kind == ErrReleased:
		return "the lock was released"
	case e.contextError != nil:
		return fmt.Sprintf("%v (%v)", e.Kind, e.contextError)
	}
	return e.Kind.Error()
}

// reasonStandsAlone reports whether the kind's text would only repeat the reason, or contradict it.
func (e *Error) reasonStandsAlone() bool {
	switch e.Kind {
	case ErrInvalid, ErrTicketSpent:
		return e.Reason != ""
	case ErrInUse:
		return strings.Contains(e.Reason, "in use")
	case ErrLost:
		return e.Reason == suspendedReason
	}
	return false
}

// Unwrap returns e.Kind.
func (e *Error) Unwrap() error { return e.Kind }

// Is supports [errors.Is] for errors with several causes. A lost lock matches [context.Canceled] only if the
// application cancelled the work, because applications treat that error as a normal exit.
func (e *Error) Is(target error) bool {
	if target == ErrNotStarted {
		return e.isBeforeStart
	} else if e.Kind == ErrLost && target == context.Canceled && !e.isCancelled {
		return false
	}
	return e.alsoMatches != nil && errors.Is(e.alsoMatches, target) || e.inner != nil && errors.Is(e.inner, target)
}

// As lets [errors.As] find the error returned by work that was interrupted by a lost lock.
func (e *Error) As(target any) bool { return e.inner != nil && errors.As(e.inner, target) }

// markNotStarted makes an error match [ErrNotStarted], for a call whose work never started.
func markNotStarted(err error) error {
	marked := Error{Kind: err}
	if own, isOwn := err.(*Error); isOwn {
		marked = *own
	}
	marked.isBeforeStart = true
	return &marked
}

// markStarted stops an error returned by work from matching [ErrNotStarted], as it might if it came from a nested call.
func markStarted(err error) error {
	if err != nil && errors.Is(err, ErrNotStarted) {
		return startedError{err}
	}
	return err
}

// startedError matches everything that its cause matches, except ErrNotStarted.
type startedError struct{ error }

func (e startedError) Is(target error) bool {
	return target != ErrNotStarted && errors.Is(e.error, target)
}
func (e startedError) As(target any) bool { return errors.As(e.error, target) }

func invalid(format string, arguments ...any) error {
	return &Error{Kind: ErrInvalid, Reason: fmt.Sprintf(format, arguments...)}
}

func negativeValueError(what string, value any) error {
	return invalid("%s must not be negative, but it is %v", what, value)
}

func tooLong(what, text string, maxBytes int) error {
	return invalid("%s must be at most %d bytes long, not %d", what, maxBytes, len(text))
}

// errSessionGone aborts a wait or call whose session the cluster has ended. The caller either continues with a new
// session or reports a loss.
var errSessionGone = errors.New("its session expired or was terminated")
