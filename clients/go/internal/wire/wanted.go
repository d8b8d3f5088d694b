package wire

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
)

var errDeclined = errors.New("the member declined the spare connection")

// MemberSet is the set of members that a dial wants to reach. The zero value accepts any member, and allows forwarding.
type MemberSet uint64

// NewMemberSet returns a set with at least these members.
func NewMemberSet(ids []uint64) (set MemberSet) {
	for _, id := range ids {
		set |= 1 << (id % 64)
	}
	return set
}

// offerIn adds the set to the TLS hello, where a member can read it before doing any cryptography.
func (set MemberSet) offerIn(config *tls.Config) *tls.Config {
	if set == 0 {
		return config
	}
	config = config.Clone()
	config.NextProtos = []string{fmt.Sprintf("plumeria-wants-%016x", uint64(set))}
	return config
}

// isDecline reports whether a TLS handshake failed because the member declined the dial. The alert type is not
// exported, so it matches on the text.
func isDecline(err error) bool {
	alert, ok := errors.AsType[*net.OpError](err)
	return ok && alert.Op == "remote error" && alert.Err.Error() == "tls: no application protocol"
}
