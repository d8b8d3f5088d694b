package wire

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"strings"
	"time"
)

const (
	ticketPrefix                             = "plt1_"
	clusterBytes, secretBytes, checksumBytes = 16, 16, 4
	// Request and response variants of methodAuxiliary.
	auxiliarySubmit, auxiliaryOutcomes = 3, 2
)

// Secret proves that the claiming client has the ticket.
type Secret [secretBytes]byte

// Ticket identifies a parked lock.
type Ticket struct {
	Cluster Cluster
	Secret  Secret
	Name    string
}

// Text returns the string form that applications pass around.
func (t Ticket) Text() string {
	body := binary.LittleEndian.AppendUint64(nil, t.Cluster.low)
	body = binary.LittleEndian.AppendUint64(body, t.Cluster.high)
	body = append(append(body, t.Secret[:]...), t.Name...)
	sum := sha256.Sum256(body)
	return ticketPrefix + base64.RawURLEncoding.EncodeToString(append(body, sum[:checksumBytes]...))
}

// ParseTicket ignores whitespace around the text. Its errors never quote the text.
func ParseTicket(text string, checkName func(string) error) (t Ticket, err error) {
	if text = strings.Trim(text, " \t\r\n"); text == "" {
		return t, errors.New("the ticket is empty")
	} else if !strings.HasPrefix(text, ticketPrefix) {
		return t, errors.New("this is not a ticket: tickets start with " + ticketPrefix)
	}
	body, err := base64.RawURLEncoding.DecodeString(text[len(ticketPrefix):])
	if err == nil && len(body) > clusterBytes+secretBytes+checksumBytes {
		t.Cluster = Cluster{low: binary.LittleEndian.Uint64(body), high: binary.LittleEndian.Uint64(body[8:])}
		copy(t.Secret[:], body[clusterBytes:])
		t.Name = string(body[clusterBytes+secretBytes : len(body)-checksumBytes])
		// Re-encoding verifies both the checksum and the exact encoding.
		if t.Text() == text && checkName(t.Name) == nil {
			return t, nil
		}
	}
	return Ticket{}, errors.New("the ticket is damaged: it was truncated or altered; pass it exactly as the " +
		"transfer returned it")
}

// TicketUse turns a Release into a transfer, or an exclusive Acquire into a claim.
type TicketUse struct {
	Secret Secret
	// How long a transfer parks the lock.
	Within time.Duration
}

// withTickets adds the requests' tickets, if any, to a submission.
func withTickets(plain Call[[]Outcome], requests []Request) Call[[]Outcome] {
	var found []*Request
	for i := range requests {
		if requests[i].Command.Ticket != nil {
			found = append(found, &requests[i])
		}
	}
	if found == nil {
		return plain
	}
	encode := func(e *encoder) {
		e.uint(auxiliarySubmit)
		plain.encode(e)
		e.uint(uint64(len(found)))
		for _, r := range found {
			isClaim := r.Command.Kind == Acquire
			e.uint(r.Number)
			e.bool(isClaim)
			if e.bytes = append(e.bytes, r.Command.Ticket.Secret[:]...); !isClaim {
				e.milliseconds(r.Command.Ticket.Within)
			}
		}
	}
	decode := func(d *decoder) []Outcome {
		if d.uint() != auxiliaryOutcomes {
			d.fail("the response contains no results")
		}
		return readOutcomes(d)
	}
	return Call[[]Outcome]{method: methodAuxiliary, encode: encode, decode: decode}
}
