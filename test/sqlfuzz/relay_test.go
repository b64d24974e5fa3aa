package sqlfuzz

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// relay forwards the gateways' connections to the shards. It can hold one request, so that a write
// commits at a chosen point in the middle of a client's statement. It is safe for concurrent use.
type relay struct {
	mu   sync.Mutex
	next *hold // nil if no request is to be held
}

// hold describes the request to delay.
type hold struct {
	skip     int           // requests for rows that pass before it
	reached  chan struct{} // the relay closes it when it has the request
	released chan struct{} // the caller of arm closes it
}

// rowRequest matches the gateways' queries of a script's tables, and none of their own traffic.
var rowRequest = regexp.MustCompile(`(?is)SELECT.*\bt[0-9]\b`)

// interpose returns copies of the servers whose sockets lead through the relay until t ends.
func (r *relay) interpose(t *testing.T, shards []server) (relayed []server) {
	dir := servers.TempDir(t)
	for i, s := range shards {
		front := *s.Server
		front.Socket = filepath.Join(dir, fmt.Sprint(i, ".sock"))
		listener, err := net.Listen("unix", front.Socket)
		must(t, err)
		t.Cleanup(func() { _ = listener.Close() })
		go func() {
			for {
				conn, err := listener.Accept()
				if err != nil {
					return
				}
				go r.forward(conn, s.Socket)
			}
		}()
		relayed = append(relayed, server{Server: &front, conn: s.conn})
	}
	return relayed
}

// forward copies both directions until either side closes its connection.
func (r *relay) forward(gateway net.Conn, socket string) {
	defer gateway.Close()
	shard, err := net.Dial("unix", socket)
	if err != nil {
		return
	}
	defer shard.Close()
	go func() {
		_, _ = io.Copy(gateway, shard)
		_ = gateway.Close()
	}()
	buffer := make([]byte, 16<<10)
	for {
		n, err := gateway.Read(buffer)
		if err != nil {
			return
		}
		if h := r.match(buffer[:n]); h != nil {
			close(h.reached)
			<-h.released
		}
		if _, err := shard.Write(buffer[:n]); err != nil {
			return
		}
	}
}

// match returns the hold if it applies to the request. All later requests then pass.
func (r *relay) match(request []byte) *hold {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.next
	if h == nil || !rowRequest.Match(request) {
		return nil
	}
	if h.skip > 0 {
		h.skip--
		return nil
	}
	r.next = nil
	return h
}

// arm makes the relay hold the request for rows that follows the next skip ones.
func (r *relay) arm(skip int) *hold {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.next = &hold{skip: skip, reached: make(chan struct{}), released: make(chan struct{})}
	return r.next
}

func (r *relay) disarm() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.next = nil
}
