package plumeria

import (
	"fmt"
	"log/slog"
	"regexp"
	"strings"
)

// Messages never include a setting that looks like a secret. The patterns are defined in spec/secrets.txt.

// redactedText replaces text that must not appear in a message.
const redactedText = "<not shown: it can be a secret>"

var (
	secretForms = regexp.MustCompile(`(?i)private key-----|secret_access_key|password=|:\S*@|:/\S*\?|^[0-9a-f]{32,}$`)
	longWord    = regexp.MustCompile(`[\w+/=.-]{32,}`)
	mixedCase   = regexp.MustCompile(`[a-z][A-Z]`)
	capital     = regexp.MustCompile(`[A-Z]`)
	extension   = regexp.MustCompile(`\.[[:alnum:]]{1,5}$`)
)

// looksLikeSecret reports whether text looks like a key, a token, a ticket or an address with a password.
func looksLikeSecret(text string) bool {
	for _, word := range longWord.FindAllString(text, -1) {
		if 5*len(capital.FindAllString(word, -1)) >= len(word) && mixedCase.MatchString(word) && !extension.MatchString(word) {
			return true
		}
	}
	return secretForms.MatchString(text)
}

// String formats the settings for [fmt] and logs, replacing each secret with a placeholder.
func (c Config) String() string {
	if c.parsedCredentials = (credentials{}); c.Credentials != "" {
		c.Credentials = redactedText
	}
	if looksLikeSecret(strings.Join(c.Endpoints, ",")) {
		c.Endpoints = []string{redactedText}
	}
	for _, setting := range []*string{&c.TLSCert, &c.TLSKey, &c.TLSCA, &c.TLSCluster} {
		if looksLikeSecret(*setting) {
			*setting = redactedText
		}
	}
	type withoutMethods Config
	return fmt.Sprintf("%+v", withoutMethods(c))
}

// String returns only the client's name, for [fmt] and logs.
func (c *Client) String() string {
	return fmt.Sprintf("plumeria.Client(%q)", c.config.Name)
}

// GoString is like [Config.String].
func (c Config) GoString() string { return c.String() }

// GoString is like [Client.String].
func (c *Client) GoString() string { return c.String() }

// GoString returns a placeholder. The %s and %v verbs still print the ticket, so that you can send it.
func (Ticket) GoString() string { return redactedText }

// LogValue returns a placeholder, because anyone who read the ticket in a log could claim the lock.
func (Ticket) LogValue() slog.Value { return slog.StringValue(redactedText) }
