package plumeria

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// All clients must accept and reject the same files, as listed in spec/pem.txt. encoding/pem cannot do that, because it
// silently skips any section that is indented or damaged.

const (
	pemBegin  = "-----BEGIN "
	pemEnd    = "-----END "
	pemDashes = "-----"
	// Members reject shorter RSA keys.
	rsaBitsMin = 2048
)

// pemSection is the part of a file between a BEGIN line and its END line.
type pemSection struct {
	label string
	// Line number of the BEGIN line.
	line int
	// With whitespace removed.
	body string
}

// parseCertificates returns all certificates in a file, which may also contain other sections.
func parseCertificates(file []byte) (found []*x509.Certificate, err error) {
	sections, err := pemSections(file)
	if err != nil {
		return nil, err
	}
	for _, section := range sections {
		switch section.label {
		case "TRUSTED CERTIFICATE":
			return nil, fmt.Errorf("line %d: this certificate is in an OpenSSL-specific format; convert it with "+
				"openssl x509", section.line)
		case "CERTIFICATE", "X509 CERTIFICATE":
			der, err := section.decode()
			if err != nil {
				return nil, err
			}
			certificate, err := x509.ParseCertificate(der)
			if err != nil {
				return nil, fmt.Errorf("line %d: this certificate is damaged or unsupported (%w); replace it with a "+
					"fresh copy, or remove it", section.line, err)
			}
			found = append(found, certificate)
		}
	}
	if len(found) == 0 {
		return nil, errors.New("the file contains no certificate in PEM format")
	}
	return found, nil
}

// parsePrivateKey returns the first private key in a file.
func parsePrivateKey(file []byte) (key crypto.PrivateKey, err error) {
	sections, err := pemSections(file)
	if err != nil {
		return nil, err
	}
	first := slices.IndexFunc(sections, func(s pemSection) bool { return strings.HasSuffix(s.label, "PRIVATE KEY") })
	if first < 0 {
		return nil, errors.New("the file contains no private key in PEM format")
	}
	section := sections[first]
	if strings.HasPrefix(section.label, "ENCRYPTED") || strings.Contains(section.body, "ENCRYPTED") {
		return nil, fmt.Errorf("line %d: the private key is encrypted; decrypt it with openssl pkey", section.line)
	}
	der, err := section.decode()
	if err != nil {
		return nil, err
	}
	switch section.label {
	case "PRIVATE KEY":
		key, err = x509.ParsePKCS8PrivateKey(der)
	case "RSA PRIVATE KEY":
		key, err = x509.ParsePKCS1PrivateKey(der)
	case "EC PRIVATE KEY":
		key, err = x509.ParseECPrivateKey(der)
	default:
		return nil, fmt.Errorf("line %d: the format %q is not supported; convert it to PKCS #8",
			section.line, section.label)
	}
	if err != nil {
		return nil, fmt.Errorf("line %d: the private key is damaged or of an unsupported type; copy the whole file "+
			"again, or create a new key", section.line)
	}
	if isTooWeak(key) {
		return nil, fmt.Errorf("this type of private key is not supported; use RSA with at least %d bits, ECDSA with "+
			"P-256 or P-384, or Ed25519", rsaBitsMin)
	}
	return key, nil
}

// isTooWeak reports whether a key is one that Go accepts but members reject, which would otherwise show up only as a
// failed handshake.
func isTooWeak(key crypto.PrivateKey) bool {
	switch key := key.(type) {
	case *rsa.PrivateKey:
		return key.N.BitLen() < rsaBitsMin
	case *ecdsa.PrivateKey:
		return key.Curve == elliptic.P224()
	}
	return false
}

func (s pemSection) decode() ([]byte, error) {
	der, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(s.body, "="))
	if err != nil {
		return nil, fmt.Errorf("line %d: the %s that begins on this line is damaged: its text is not valid base64; "+
			"copy the whole file again", s.line, strings.ToLower(s.label))
	}
	return der, nil
}

// pemSections splits a file into its sections, and ignores the comments between them.
func pemSections(file []byte) (sections []pemSection, err error) {
	// A binary file starts with an ASN.1 sequence whose length field is at least two bytes long.
	if len(file) >= 2 && file[0] == 0x30 && file[1] >= 0x80 {
		return nil, errors.New("the file is binary (DER or PKCS #12); convert it to PEM with openssl")
	}
	// Removing zero bytes turns a UTF-16 section into ASCII, even if the rest of the file uses another encoding.
	text := strings.ReplaceAll(string(file), "\x00", "")
	// Secrets that come from JSON or an environment variable may contain a literal `\n` instead of a newline.
	text = strings.NewReplacer(`\r`, "", `\n`, "\n").Replace(text)

	for line := 1; ; {
		comment, rest, hasSection := strings.Cut(text, pemBegin)
		if err := checkPEMComment(comment, line); err != nil {
			return nil, err
		}
		if !hasSection {
			return sections, nil
		}
		section, after, err := cutPEMSection(rest, line+strings.Count(comment, "\n"))
		if err != nil {
			return nil, err
		}
		sections = append(sections, section)
		line += strings.Count(strings.TrimSuffix(text, after), "\n")
		text = after
	}
}

// cutPEMSection parses one section. text starts at the label of its BEGIN line, and line is that line's number.
func cutPEMSection(text string, line int) (section pemSection, after string, err error) {
	// Errors quote the label. If the closing dashes are missing in a single-line file, the label would include the key.
	label, rest, hasDashes := strings.Cut(text, pemDashes)
	if !hasDashes || strings.Contains(label, "\n") || looksLikeSecret(label) {
		return section, "", fmt.Errorf("line %d: the BEGIN line does not end with %q", line, pemDashes)
	}
	// An END line after another BEGIN line belongs to that later section.
	body, after, hasEnd := strings.Cut(rest, pemEnd+label+pemDashes)
	if !hasEnd || strings.Contains(body, pemBegin) {
		return section, "", fmt.Errorf("line %d: the %s that begins on this line has no END line; copy the whole file",
			line, strings.ToLower(label))
	}
	words := strings.FieldsFunc(body, func(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' })
	return pemSection{label, line, strings.Join(words, "")}, after, nil
}

// The first line of a certificate's body. "MII" encodes the start of an ASN.1 sequence of at least 256 bytes.
var strayCertificate = regexp.MustCompile(`(?m)^[ \t]*MII[A-Za-z0-9+/]{61}`)

// checkPEMComment rejects fragments of a section in the text between sections. line is where that text starts.
func checkPEMComment(text string, line int) error {
	if before, _, hasEnd := strings.Cut(text, pemEnd); hasEnd {
		return fmt.Errorf("line %d: this END line has no matching BEGIN line; copy the whole file",
			line+strings.Count(before, "\n"))
	}
	if at := strayCertificate.FindStringIndex(text); at != nil {
		return fmt.Errorf("line %d: this certificate or key is outside any section; repair its BEGIN and END lines",
			line+strings.Count(text[:at[0]], "\n"))
	}
	return nil
}
