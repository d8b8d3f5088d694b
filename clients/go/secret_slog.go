//go:build go1.21

package plumeria

import "log/slog"

// LogValue returns a placeholder, because anyone who read the ticket in a log could claim the lock.
func (Ticket) LogValue() slog.Value { return slog.StringValue(hidden) }
