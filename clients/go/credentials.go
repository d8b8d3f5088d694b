package plumeria

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
)

// credentials is the decoded form of the line defined in spec/credentials.txt.
type credentials struct {
	endpoints, cluster string
	// PEM-encoded.
	ca, cert, key string
}

// parseCredentials decodes a credentials line. Its errors never quote the text, and are worded to follow the setting's
// name.
func parseCredentials(text string) (credentials, error) {
	const (
		prefix                     = "plc1_"
		alphabet                   = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
		lengthBytes, checksumBytes = 3, 4
	)
	wrong := func(problem string, arguments ...any) (credentials, error) {
		return credentials{}, fmt.Errorf(problem+"; copy the whole 'credentials' file", arguments...)
	}
	line := strings.Trim(strings.NewReplacer(" ", "", "\t", "", "\r", "", "\n", "", "\ufeff", "").Replace(text), `"'`)
	encoded := strings.TrimPrefix(line, prefix)
	switch {
	case encoded == line:
		return credentials{}, errors.New("does not begin with '" + prefix + "'; set it to the contents of the " +
			"'credentials' file, not its path")
	case strings.Trim(encoded, alphabet) != "":
		return wrong("has a character other than letters, digits, '-' and '_'")
	case len(encoded) < 4:
		return wrong("is cut off")
	}
	length := 0
	for _, character := range encoded[:4] {
		length = length<<6 | strings.IndexRune(alphabet, character)
	}
	if len(line) < length {
		return wrong("is cut off (%d characters instead of %d)", len(line), length)
	} else if len(line) > length {
		return wrong("is too long (%d characters instead of %d)", len(line), length)
	}
	content, err := base64.RawURLEncoding.DecodeString(encoded)
	end := len(content) - checksumBytes
	if err != nil || end < lengthBytes {
		return wrong("is damaged")
	}
	sum := sha256.Sum256(content[:end])
	fields := strings.Split(string(content[lengthBytes:end]), "\x00")
	if !bytes.Equal(sum[:checksumBytes], content[end:]) || len(fields) != 5 {
		return wrong("is damaged")
	}
	return credentials{fields[0], fields[1], fields[2], fields[3], fields[4]}, nil
}
