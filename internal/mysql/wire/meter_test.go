package wire

import (
	"bytes"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// limitedMeter is a Meter with a fixed limit.
type limitedMeter struct{ limit, inUse, peak int }

var errOverLimit = errors.New("too much")

func (a *limitedMeter) Reserve(n int) error {
	if a.inUse+n > a.limit {
		return errOverLimit
	}
	a.inUse += n
	a.peak = max(a.peak, a.inUse)
	return nil
}

func (a *limitedMeter) Release(n int) { a.inUse -= n }

func TestMeter(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name         string
		size, limit  int
		reserved     int // peak during the read
		held         int // after the read
		refused, big bool
	}{
		{name: "small", size: 100_000, limit: 0},
		{name: "below the metering threshold", size: maxUnmeteredBytes - headerLen, limit: 0},
		{name: "one chunk", size: 3 * mib, limit: 8 * mib, reserved: 3 * mib, held: 3 * mib},
		{name: "several chunks", size: 40 * mib, limit: 64 * mib, reserved: multiChunkReservation, held: 40 * mib},
		{name: "more than expected", size: 70 * mib, limit: 80 * mib, reserved: 70 * mib, held: 70 * mib},
		{name: "refused", size: 3 * mib, limit: 2 * mib, refused: true},
		{name: "refused in several chunks", size: 40 * mib, limit: 63 * mib, refused: true},
		{name: "refused late", size: 70 * mib, limit: 66 * mib, reserved: multiChunkReservation, refused: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.size > multiChunkReservation {
				testenv.Require(t, testenv.Full)
			}
			near, far := tcpPair(t)
			r, w := NewConn(near, 100*mib), NewConn(far, 0)
			m := &limitedMeter{limit: c.limit}
			r.SetMeter(m)
			payload := bytes.Repeat([]byte{7}, c.size)
			payload[0] = ComQuery
			sent := make(chan error, 1)
			go func() {
				err := w.WriteCommand(payload[0], payload[1:])
				if err == nil {
					err = w.WriteCommand(ComPing)
				}
				sent <- err
			}()
			got, _, err := r.ReadCommand()
			var refused *RefusedError
			if errors.As(err, &refused) != c.refused || err != nil && !errors.Is(err, errOverLimit) {
				t.Fatalf("got %v", err)
			}
			if c.refused && refused.Command != ComQuery {
				t.Errorf("the refused command is %d", refused.Command)
			}
			if err == nil && !bytes.Equal(got, payload) {
				t.Errorf("payload differs (%d bytes)", len(got))
			}
			const headers = 5 * headerLen
			if m.peak < c.reserved || m.peak > c.reserved+headers || m.inUse < c.held || m.inUse > c.held+headers {
				t.Errorf("%d bytes were reserved and %d retained, want %d and %d", m.peak, m.inUse, c.reserved, c.held)
			}
			// The connection must still be in sync.
			if got, _, err = r.ReadCommand(); err != nil || len(got) != 1 || got[0] != ComPing {
				t.Errorf("the next command: %v, %v", got, err)
			}
			if m.inUse != 0 {
				t.Errorf("%d bytes are held between commands", m.inUse)
			}
			if err := <-sent; err != nil {
				t.Error(err)
			}
		})
	}
}

// TestWriteCommand checks that a body written in parts arrives as one contiguous payload.
func TestWriteCommand(t *testing.T) {
	for _, size := range []int{
		0, 1, smallWindow - 6, smallWindow, maxChunk - 2, maxChunk - 1, maxChunk, 2*maxChunk - 1,
	} {
		near, far := tcpPair(t)
		r, w := NewConn(near, 0), NewConn(far, 0)
		body := bytes.Repeat([]byte("ab"), size/2+1)[:size]
		sent := make(chan error, 1)
		go func() { sent <- w.WriteCommand(ComQuery, body[:size/3], nil, body[size/3:]) }()
		got, _, err := r.ReadCommand()
		if err != nil || got[0] != ComQuery || !bytes.Equal(got[1:], body) {
			t.Errorf("%d bytes: got %d, %v", size, len(got), err)
		}
		if err := <-sent; err != nil {
			t.Error(err)
		}
	}
}

// eventually waits for a condition and fails the test on timeout.
func eventually(t *testing.T, what string, is func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(time.Minute); !is(); <-tick.C {
		if time.Now().After(end) {
			t.Fatal(what)
		}
	}
}

// plainConn hides that a connection is a socket, as TLS does.
type plainConn struct{ net.Conn }

func TestStalled(t *testing.T) {
	for name, wrap := range map[string]func(net.Conn) net.Conn{
		"socket": func(c net.Conn) net.Conn { return c },
		"plain":  func(c net.Conn) net.Conn { return plainConn{c} },
	} {
		t.Run(name+" that is not read", func(t *testing.T) {
			near, far := tcpPair(t)
			w := NewConn(wrap(near), 0)
			w.SetWriteTimeout(time.Minute)
			done := make(chan error, 1)
			go func() { done <- w.WriteRaw(make([]byte, 32<<20)) }()
			eventually(t, "a blocked write does not count as stalled", func() bool {
				return w.Stalled(time.Now()) > 10*time.Millisecond
			})
			go func() {
				buf := make([]byte, 1<<20)
				for {
					if _, err := far.Read(buf); err != nil {
						return
					}
				}
			}()
			if err := <-done; err != nil {
				t.Error(err)
			}
			if d := w.Stalled(time.Now()); d != 0 {
				t.Errorf("stalled for %v after the peer read everything", d)
			}
		})
		t.Run(name+" that sends too little", func(t *testing.T) {
			near, far := tcpPair(t)
			r := NewConn(wrap(near), 0)
			m := &limitedMeter{limit: 1 << 30}
			r.SetMeter(m)
			go func() { _, _, _ = r.ReadCommand() }()
			if _, err := far.Write(append(AppendHeader(nil, 8<<20, 0), make([]byte, 300<<10)...)); err != nil {
				t.Fatal(err)
			}
			// At minSendRate, 300 KiB takes 1.2 seconds.
			eventually(t, "half a packet does not count as stalled", func() bool {
				return r.Stalled(time.Now().Add(2*time.Second)) > 10*time.Millisecond
			})
		})
	}
}
