package wire

import "strings"

// Remedies for errors caused by a misconfigured load balancer.
const (
	disableProxyHint = "if you use a load balancer, disable the PROXY protocol on it"
	memberPortHint   = "use a member's port (usually 7101, not the metrics port 7111), " +
		"or a load balancer that forwards TCP rather than HTTP to port 7121"
	noTLSTerminationHint = "if you use a load balancer, configure it not to terminate TLS"
	wrongCAHint          = "check that the client has this cluster's CA, and that load balancers do not terminate TLS"
	wrongNameHint        = "check TLSCluster (LOCK_TLS_CLUSTER), and that load balancers do not terminate TLS"
	passThroughHint      = "if you use a load balancer, configure it to pass TCP through"
	forwardingPortHint   = "check that the primary is running, or point your load balancer or tunnel at port 7121 " +
		"(forward-listen)"
)

// WithOwnPortRemedy appends advice to the responses from a failed search of a single address, if that address
// redirected the client to a primary.
func WithOwnPortRemedy(answers string) string {
	if strings.Count(answers, "not the primary (ask ") == 1 {
		return answers + "; " + forwardingPortHint
	}
	return answers
}
