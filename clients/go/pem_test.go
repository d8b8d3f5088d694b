package plumeria

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"net/url"
	"os"
	"strings"
	"testing"
)

// pemSamples returns the parts of spec/pem.txt.
func pemSamples(t *testing.T) (rows [][]string, certificate, key string) {
	spec := string(must(os.ReadFile("../../spec/pem.txt"))(t))
	for line := range strings.Lines(spec) {
		if strings.HasPrefix(line, "certificate | ") || strings.HasPrefix(line, "key | ") {
			rows = append(rows, strings.Split(strings.TrimSuffix(line, "\n"), " | "))
		}
	}
	paragraphs := strings.Split(spec, "\n\n")
	return rows, paragraphs[len(paragraphs)-2] + "\n", paragraphs[len(paragraphs)-1]
}

func editedPEM(t *testing.T, text, from, to string) string {
	if to == "UTF-16" {
		var converted []byte
		for _, character := range "\ufeff" + text {
			converted = binary.LittleEndian.AppendUint16(converted, uint16(character))
		}
		return string(converted)
	}
	if to == "nothing" {
		to = ""
	}
	edited := strings.ReplaceAll(text, must(url.PathUnescape(from))(t), must(url.PathUnescape(to))(t))
	equal(t, edited == text, false)
	return edited
}

func readPEM(certificate, key, ca string) error {
	files := &certificates{texts: [3]func() []byte{opaque(certificate), opaque(key), opaque(ca)}}
	return errorOf(files.read())
}

func TestPEMFilesAreAcceptedAndRejectedAsSpecified(t *testing.T) {
	rows, certificate, key := pemSamples(t)
	equal(t, len(rows) > 0, true)
	for _, row := range rows {
		kind, expected, from, to := row[0], row[1], row[2], row[3]
		judge := func(err error) {
			if (err == nil) != (expected == "valid") || err != nil && !strings.Contains(err.Error(), expected) {
				t.Errorf("%q: got %v", row, err)
			}
		}
		if kind == "key" {
			judge(readPEM(certificate, editedPEM(t, key, from, to), certificate))
			continue
		}
		edited := editedPEM(t, certificate, from, to)
		for _, file := range []string{certificate + edited, edited + certificate} {
			judge(readPEM(file, key, certificate))
			judge(readPEM(certificate, key, file))
			if found, err := parseCertificates([]byte(file)); err == nil {
				equal(t, len(found), 2)
			}
		}
	}
}

func TestAnUnsuitableKeyIsRejectedWithTheCause(t *testing.T) {
	_, certificate, _ := pemSamples(t)
	for bits, expected := range map[int]string{1024: "at least 2048 bits", 2048: "does not match the certificate"} {
		der := x509.MarshalPKCS1PrivateKey(must(rsa.GenerateKey(rand.Reader, bits))(t))
		key := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: der})
		if err := readPEM(certificate, string(key), certificate); err == nil || !strings.Contains(err.Error(), expected) {
			t.Errorf("%d bits: got %v", bits, err)
		}
	}
}
