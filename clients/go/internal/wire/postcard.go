package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"unicode/utf8"
)

// ErrMalformed is wrapped by every error that results from a bad message from a member.
var ErrMalformed = errors.New("the server sent a malformed message")

// Malformed returns an [ErrMalformed] with details and a remedy.
func Malformed(format string, arguments ...any) error {
	return fmt.Errorf("%w (%s); check that the address belongs to a Plumeria member, and report a bug if it does",
		ErrMalformed, fmt.Sprintf(format, arguments...))
}

// encoder appends values in the postcard format.
type encoder struct{ bytes []byte }

func (e *encoder) uint(n uint64) { e.bytes = binary.AppendUvarint(e.bytes, n) }

func (e *encoder) bool(b bool) {
	if b {
		e.uint(1)
	} else {
		e.uint(0)
	}
}

func (e *encoder) string(s string) {
	e.uint(uint64(len(s)))
	e.bytes = append(e.bytes, s...)
}

func (e *encoder) uint128(n Uint128) {
	for n.High != 0 {
		e.bytes = append(e.bytes, byte(n.Low)|0x80)
		n = Uint128{Low: n.Low>>7 | n.High<<57, High: n.High >> 7}
	}
	e.uint(n.Low)
}

// Uint128 is an unsigned 128-bit integer.
type Uint128 struct{ Low, High uint64 }

// decoder reads values in the postcard format. After the first error, it returns only zero values.
type decoder struct {
	bytes []byte
	err   error
}

func (d *decoder) fail(format string, arguments ...any) {
	if d.err == nil {
		d.err = Malformed(format, arguments...)
	}
	d.bytes = nil
}

func (d *decoder) uint() uint64 {
	n, size := binary.Uvarint(d.bytes)
	if size <= 0 {
		d.fail("a number is incomplete or has more than 64 bits")
		return 0
	}
	d.bytes = d.bytes[size:]
	return n
}

func (d *decoder) uint32() uint32 {
	n := d.uint()
	if n > math.MaxUint32 {
		d.fail("a number has more than 32 bits")
		return 0
	}
	return uint32(n)
}

// skipUint128 skips a 128-bit integer that the client does not need.
func (d *decoder) skipUint128() {
	const encodedMaxBytes = 19
	for i := 0; i < encodedMaxBytes && i < len(d.bytes); i++ {
		if d.bytes[i] < 0x80 {
			d.bytes = d.bytes[i+1:]
			return
		}
	}
	d.fail("a number is incomplete or has more than 128 bits")
}

// variant reads the tag of an enum that has count variants.
func (d *decoder) variant(enum string, count uint8) uint8 {
	tag := d.uint()
	if tag >= uint64(count) {
		d.fail("%s has no variant %d", enum, tag)
		return 0
	}
	return uint8(tag)
}

// bool reads a boolean, or the tag of an optional value.
func (d *decoder) bool() bool { return d.variant("a boolean", 2) == 1 }

// length reads the length of a string or list. Each element takes at least one byte.
func (d *decoder) length() int {
	n := d.uint()
	if n > uint64(len(d.bytes)) {
		d.fail("a length of %d exceeds the frame", n)
		return 0
	}
	return int(n)
}

func (d *decoder) string() string {
	n := d.length()
	text := d.bytes[:n]
	if !utf8.Valid(text) {
		d.fail("a string is not UTF-8")
		return ""
	}
	d.bytes = d.bytes[n:]
	return string(text)
}

// optionalString returns "" for an absent string.
func (d *decoder) optionalString() string {
	if d.bool() {
		return d.string()
	}
	return ""
}

// list allocates only for elements that it has actually read, so a bogus length cannot waste memory.
func list[T any](d *decoder, element func(*decoder) T) []T {
	var elements []T
	for n := d.length(); n > 0 && d.err == nil; n-- {
		elements = append(elements, element(d))
	}
	return elements
}
