package wire

import (
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
)

var secret = Secret{240, 241, 242, 243, 244, 245, 246, 247, 248, 249, 250, 251, 252, 253, 254, 255}

func anyName(string) error { return nil }

func TestATicketsTextMatchesTheProtocol(t *testing.T) {
	text := Ticket{Cluster{0x0f0e0d0c0b0a0908, 0x0706050403020100}, secret, "orders/42"}.Text()
	if text != "plt1_AAECAwQFBgcICQoLDA0OD_Dx8vP09fb3-Pn6-_z9_v9vcmRlcnMvNDJ2GYgi" {
		t.Fatal(text)
	}
	if _, err := ParseTicket(text, errors.New); err == nil || !strings.Contains(err.Error(), "damaged") {
		t.Fatal("a ticket with an invalid name: ", err)
	}
}

func TestATicketToleratesSurroundingSpacesButNoOtherChange(t *testing.T) {
	random, letters := rand.New(rand.NewPCG(13, 0)), []rune("a/ ö€🔒")
	for range 3000 {
		ticket := Ticket{Cluster: Cluster{random.Uint64(), random.Uint64()}}
		for i := range ticket.Secret {
			ticket.Secret[i] = byte(random.Uint32())
		}
		for left := random.IntN(63); left >= 0; left-- {
			ticket.Name += string(letters[random.IntN(len(letters))])
		}
		text := ticket.Text()
		if got, err := ParseTicket(" \t"[random.IntN(3):]+text+" \r\n"[random.IntN(4):], anyName); got != ticket {
			t.Fatalf("%s gives %v, %v", text, got, err)
		}
		at, other := random.IntN(len(text)), string([]byte{byte(random.IntN(256))})
		head, tail := text[:at], text[at+1:]
		for _, changed := range []string{
			head, tail, head + tail, head + other + tail, head + other + text[at:], text[:len(text)-1] + other, text + "=",
		} {
			_, err := ParseTicket(changed, anyName)
			if isSame := strings.Trim(changed, " \t\r\n") == text; isSame != (err == nil) {
				t.Fatalf("%q in place of %q gives %v", changed, text, err)
			}
		}
	}
}
