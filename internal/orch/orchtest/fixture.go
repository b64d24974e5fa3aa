package orchtest

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"

	"connectrpc.com/connect"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
)

// Fixture is the shard shop/0 with its own in-memory topology and agents. It uses no
// sockets, so it works with testing/synctest.
type Fixture struct {
	*Model
	Topo   *topo.Topo
	Agents discovery.Agents
}

// NewUninitialized creates a fixture whose shard has never had a primary. The store is closed when
// the test ends.
func NewUninitialized(t *testing.T, store topo.Store, aliases ...string) *Fixture {
	t.Helper()
	t.Cleanup(func() { store.Close() })
	agents := newNetwork(t)
	s := &Fixture{
		Topo: topo.New(store).WithLogger(slog.New(slog.NewTextHandler(io.Discard, nil))), Agents: agents,
	}
	s.must(t, s.Topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}))
	s.must(t,
		s.Topo.CreateShard(t.Context(), &topov1.Shard{
			Keyspace: new("shop"), Name: new("0"), Serving: new(true),
		}))
	s.Model = newModel(t, s.Topo, "shop", "0", aliases, agents.listen)
	return s
}

// NewFixture creates a fixture whose first tablet is primary in term 1 and has committed one
// transaction. It is cleaned up when the test ends.
func NewFixture(t *testing.T, aliases ...string) *Fixture {
	t.Helper()
	s := NewUninitialized(t, mem.New(), aliases...)
	s.SetType(t, aliases[0], topov1.TabletType_TABLET_TYPE_PRIMARY)
	s.InitPrimary(t, aliases[0])
	return s
}

// InitPrimary makes a tablet the primary of term 1 and commits one transaction on it. It does not
// change the tablet type.
func (s *Fixture) InitPrimary(t *testing.T, alias string) {
	t.Helper()
	s.must(t, s.Topo.UpdateShard(t.Context(), "shop", "0", func(rec *topov1.Shard) error {
		rec.Term, rec.Primary = proto.Uint64(1), &alias
		return nil
	}))
	s.SetPrimary(alias, 1)
	s.Do(alias, (*Server).Write)
}

// SetType changes a tablet's type in its record.
func (s *Fixture) SetType(t *testing.T, alias string, typ topov1.TabletType) {
	t.Helper()
	s.must(t, s.Topo.UpdateTablet(t.Context(), alias, func(rec *topov1.Tablet) error { rec.Type = &typ; return nil }))
}

func (s *Fixture) must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// network connects clients to agents in memory.
type network struct {
	client *http.Client
	// listeners is indexed by address. It is complete before the first connection.
	listeners map[string]*bufconn.Listener
}

func newNetwork(t *testing.T) *network {
	n := &network{listeners: map[string]*bufconn.Listener{}}
	transport := &http.Transport{DialContext: n.dial, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(transport.CloseIdleConnections)
	n.client = &http.Client{Transport: transport}
	return n
}

func (n *network) listen() (net.Listener, int) {
	const firstPort, bufferBytes = 20_000, 32 << 10
	l, port := bufconn.Listen(bufferBytes), firstPort+len(n.listeners)
	n.listeners[fmt.Sprint("127.0.0.1:", port)] = l
	return l, port
}

func (n *network) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	if l := n.listeners[addr]; l != nil {
		if c, err := l.DialContext(ctx); err == nil || ctx.Err() != nil {
			return c, err
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

// Agent implements discovery.Agents.
func (n *network) Agent(t *topov1.Tablet) tabletv1connect.TabletServiceClient {
	return tabletv1connect.NewTabletServiceClient(n.client, fmt.Sprintf("http://%s:%d", t.GetHost(), t.GetAgentPort()),
		connect.WithAcceptCompression("gzip", nil, nil))
}
