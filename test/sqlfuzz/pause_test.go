package sqlfuzz

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// pauser stops all traffic of one gateway, to the shards and to the topology. To the rest of the
// cluster, that gateway is then like a process that has received SIGSTOP. A statement that it gets
// meanwhile is planned with what it knew before, and reaches the servers after the pause.
type pauser struct {
	topo.Store

	mu      sync.Mutex
	resumed chan struct{} // nil unless the gateway is paused
}

// pause returns the function that ends the pause.
func (p *pauser) pause() (resume func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resumed = make(chan struct{})
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		close(p.resumed)
		p.resumed = nil
	})
}

func (p *pauser) wait() {
	p.mu.Lock()
	resumed := p.resumed
	p.mu.Unlock()
	if resumed != nil {
		<-resumed
	}
}

func (p *pauser) Get(ctx context.Context, key string) (topo.KV, error) {
	p.wait()
	return p.Store.Get(ctx, key)
}

func (p *pauser) List(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	p.wait()
	return p.Store.List(ctx, prefix)
}

func (p *pauser) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	p.wait()
	return p.Store.Txn(ctx, cmps, ops)
}

func (p *pauser) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	p.wait()
	return p.Store.KeepAlive(ctx, id)
}

func (p *pauser) Watch(ctx context.Context, prefix string, revision int64) (<-chan []topo.Event, error) {
	p.wait()
	events, err := p.Store.Watch(ctx, prefix, revision)
	if err != nil {
		return nil, err
	}
	delayed := make(chan []topo.Event)
	go func() {
		defer close(delayed)
		for batch := range events {
			p.wait()
			select {
			case delayed <- batch:
			case <-ctx.Done():
			}
		}
	}()
	return delayed, nil
}

// interpose returns copies of the servers whose sockets lead through p until t ends. Any other
// gateway must use TCP.
func (p *pauser) interpose(t *testing.T, shards []server) (relayed []server) {
	dir := servers.TempDir(t)
	for i, s := range shards {
		front := *s.Server
		front.Socket = filepath.Join(dir, fmt.Sprint(i, ".sock"))
		listener, err := net.Listen("unix", front.Socket)
		must(t, err)
		t.Cleanup(func() { _ = listener.Close() })
		go func() {
			for {
				gateway, err := listener.Accept()
				if err != nil {
					return
				}
				go p.forward(gateway, s.Socket)
			}
		}()
		relayed = append(relayed, server{Server: &front, conn: s.conn})
	}
	return relayed
}

func (p *pauser) forward(gateway net.Conn, socket string) {
	defer gateway.Close()
	p.wait()
	shard, err := net.Dial("unix", socket)
	if err != nil {
		return
	}
	go p.copy(gateway, shard)
	p.copy(shard, gateway)
}

// copy forwards one direction of a connection, and then closes its destination.
func (p *pauser) copy(to, from net.Conn) {
	defer to.Close()
	buffer := make([]byte, 16<<10)
	for {
		n, err := from.Read(buffer)
		p.wait()
		if err != nil {
			return
		}
		if _, err := to.Write(buffer[:n]); err != nil {
			return
		}
	}
}
