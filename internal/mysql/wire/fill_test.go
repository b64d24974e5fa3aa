package wire

import (
	"net"
	"testing"
)

// A pipe takes the same path as TLS. Gateways retry a statement only if they see its whole error.
func TestFillKeepsShortResponseWhole(t *testing.T) {
	local, remote := net.Pipe()
	defer local.Close()
	const size = 600
	go func() {
		defer remote.Close()
		_, _ = remote.Write(make([]byte, size))
	}()
	if got, err := NewConn(local, 0).Fill(); err != nil || len(got) != size {
		t.Errorf("got %d of %d bytes: %v", len(got), size, err)
	}
}
