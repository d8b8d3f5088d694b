package wire

import "strings"

// Remedies for the errors that a load balancer with a wrong configuration causes.
const (
	noProxy       = "a load balancer must not send the PROXY protocol"
	noHTTP        = "use a member's port, usually 7101; a load balancer must forward TCP, not HTTP, to port 7121 (forward-listen), not 7111"
	noTermination = "a load balancer must not terminate TLS"
	otherCA       = "check that the client has this cluster's CA, and that load balancers do not terminate TLS"
	passThrough   = "a load balancer must pass TCP through"
	noOwnPort     = "a load balancer or tunnel must point to port 7121 (forward-listen), not 7101"
)

// WithOwnPortRemedy completes the answers of a failed search at one address, if that address has named a primary.
func WithOwnPortRemedy(answers string) string {
	if strings.Count(answers, "not the primary (ask ") == 1 {
		return answers + "; " + noOwnPort
	}
	return answers
}
