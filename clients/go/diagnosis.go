package ticketing

import (
	"cmp"
	"crypto/tls"
	"errors"
	"slices"
	"strings"
)

const (
	maxFailures = 4 // in one message

	silenceHint = " (a silent node may be in quarantine after a crash, without a leader, overloaded or not a " +
		"Ticketing server; check its /readyz)"
	urlHint = " (check the URL's scheme and port against the server's listen-http)"
)

// A diagnosis explains why a call has no final response. It keeps the latest failure of several nodes, so that an
// address that nobody serves does not hide the real cause.
type diagnosis struct {
	failures []nodeFailure // oldest first
}

type nodeFailure struct {
	node     *node
	err      error
	isSilent bool // The attempt was sent, and timed out.
}

func (f nodeFailure) hasBadCertificate() bool {
	return errors.As(f.err, new(*tls.CertificateVerificationError))
}

// record replaces a node's failure. At the limit, a silent node stays listed, because the hint refers to it.
func (d *diagnosis) record(latest nodeFailure) {
	d.failures = slices.DeleteFunc(d.failures, func(f nodeFailure) bool { return f.node == latest.node })
	if len(d.failures) == maxFailures {
		i := max(slices.IndexFunc(d.failures, func(f nodeFailure) bool { return !f.isSilent }), 0)
		d.failures = slices.Delete(d.failures, i, i+1)
	}
	d.failures = append(d.failures, latest)
}

// describe lists the failures, and says what to check. isReached tells whether the API has ever responded.
func (d *diagnosis) describe(isReached bool) string {
	var texts []string
	for _, f := range d.failures {
		texts = append(texts, f.err.Error())
	}
	return cmp.Or(strings.Join(texts, "; "), errNoResponse.Error()) + d.hint(isReached)
}

func (d *diagnosis) hint(isReached bool) string {
	switch {
	case slices.ContainsFunc(d.failures, func(f nodeFailure) bool { return f.isSilent }):
		return silenceHint
	case isReached || slices.ContainsFunc(d.failures, nodeFailure.hasBadCertificate):
		return ""
	}
	return urlHint
}

// withOneHint leaves one hint, at the end, in a message that describes several calls.
func withOneHint(message string) string {
	for _, hint := range []string{silenceHint, urlHint} {
		if strings.Contains(message, hint) {
			return strings.NewReplacer(silenceHint, "", urlHint, "").Replace(message) + hint
		}
	}
	return message
}
