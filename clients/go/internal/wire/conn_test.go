package wire

import (
	"bufio"
	"net"
	"testing"
	"testing/synctest"
)

// pipeConn returns a connection and the member's end of it.
func pipeConn(t *testing.T) (*Conn, net.Conn) {
	near, far := net.Pipe()
	c := newConn("", near)
	c.reader = bufio.NewReader(near)
	c.start()
	t.Cleanup(func() { c.Close(net.ErrClosed) })
	return c, far
}

func awaitWriterExit(t *testing.T, c *Conn) {
	t.Helper()
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isWriting {
		t.Fatal("the writer is still running")
	}
}

func TestConcurrentCallsAreWrittenOnceAndThenTheWriterExits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, member := pipeConn(t)
		seen := map[string]bool{}
		for calls := 1; calls <= 30; calls++ {
			for i := range calls {
				go Send(c, Attach(uint64(100*calls+i), Uint128{}), func(bool, *Refusal) {})
			}
			for range calls {
				frame, err := readFrame(member)
				if err != nil || seen[string(frame)] {
					t.Fatalf("missing or duplicate frame %x: %v", frame, err)
				}
				seen[string(frame)] = true
			}
			awaitWriterExit(t, c)
		}
	})
}

func TestAWakeDuringBeforeWriteCallsItAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := pipeConn(t)
		calls := 0
		c.BeforeWrite(func() []chan struct{} {
			if calls++; calls == 1 {
				c.Wake()
			}
			return nil
		})
		c.Wake()
		if awaitWriterExit(t, c); calls != 2 {
			t.Fatalf("got %d calls, want 2", calls)
		}
	})
}
