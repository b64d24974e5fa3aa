package wire

import (
	"testing"
)

// forwarder is a minimal version of the gateway's inner loop. It forwards a command to the server
// and relays the response without decoding either.
type forwarder struct {
	client, server *Conn
	scanner        Scanner
}

func (f *forwarder) step() error {
	_, raw, err := f.client.ReadCommand()
	if err != nil {
		return err
	}
	if err := f.server.WriteRaw(raw); err != nil {
		return err
	}
	f.scanner.Reset(ResponseQuery, ClientDeprecateEOF|ClientProtocol41)
	for done := false; !done; {
		p := f.server.Buffered()
		if len(p) == 0 {
			if p, err = f.server.Fill(); err != nil {
				return err
			}
		}
		var n int
		if n, done, err = f.scanner.Feed(p); err != nil {
			return err
		}
		// The server's connection is free again before the client gets the last bytes.
		lease := f.server.Lease(n)
		if done {
			f.server.Release()
		}
		err = f.client.WriteRaw(lease.Bytes())
		lease.Free()
		if err != nil {
			return err
		}
	}
	return nil
}

// pointSelect returns the response packets for a sysbench point select.
func pointSelect() []byte {
	a := &responseBuilder{caps: ClientDeprecateEOF | ClientProtocol41, seq: 1}
	a.columns(1)
	a.row(AppendTextRow(nil, [][]byte{pattern(119)}))
	a.end(OK{Status: StatusAutocommit})
	return a.buf
}

// chain connects a client, a forwarder and a server with sockets. The returned function runs one
// query.
func chain(t testing.TB) (f *forwarder, roundTrip func() error) {
	clientOut, clientIn := pair(t, "tcp")
	serverIn, serverOut := pair(t, "tcp")
	f = &forwarder{client: clientIn, server: serverIn}
	query := append([]byte{ComQuery}, "SELECT c FROM sbtest1 WHERE id=501234"...)
	command := append(AppendHeader(nil, len(query), 0), query...)
	reply := pointSelect()
	return f, func() error {
		if err := clientOut.WriteRaw(command); err != nil {
			return err
		}
		// All data fits in the socket buffers, so one goroutine can drive every endpoint.
		if err := serverOut.WriteRaw(reply); err != nil {
			return err
		}
		if err := f.step(); err != nil {
			return err
		}
		if _, _, err := serverOut.ReadCommand(); err != nil {
			return err
		}
		for got := 0; got < len(reply); {
			p, err := clientOut.Fill()
			if err != nil {
				return err
			}
			got += len(p)
			clientOut.Discard(len(p))
		}
		return nil
	}
}

// TestFootprintOfForwarding checks that the hot path does not allocate.
func TestFootprintOfForwarding(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector allocates, and drops pooled memory at random")
	}
	_, roundTrip := chain(t)
	var err error
	allocs := testing.AllocsPerRun(2000, func() {
		if e := roundTrip(); e != nil {
			err = e
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	if allocs != 0 {
		t.Errorf("%v allocations per query", allocs)
	}
}

func BenchmarkForward(b *testing.B) {
	_, roundTrip := chain(b)
	b.ReportAllocs()
	for b.Loop() {
		if err := roundTrip(); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkScanner(b *testing.B) {
	a := &responseBuilder{caps: ClientDeprecateEOF}
	a.columns(3)
	for range 500 {
		a.row(AppendTextRow(nil, [][]byte{pattern(8), pattern(20), pattern(60)}))
	}
	a.end(OK{})
	b.SetBytes(int64(len(a.buf)))
	b.ReportAllocs()
	var s Scanner
	for b.Loop() {
		s.Reset(ResponseQuery, a.caps)
		if _, done, err := s.Feed(a.buf); !done || err != nil {
			b.Fatal(done, err)
		}
	}
}
