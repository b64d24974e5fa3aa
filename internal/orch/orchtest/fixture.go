package orchtest

import (
	"io"
	"log/slog"
	"testing"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"

	"google.golang.org/protobuf/proto"
)

// Fixture is the shard shop/0 with its own in-memory topology and a dialer for its agents.
type Fixture struct {
	*Model
	Topo   *topo.Topo
	Agents *discovery.Dialer
}

// NewUninitialized creates a fixture whose shard has never had a primary. The store is closed when
// the test ends.
func NewUninitialized(t *testing.T, store topo.Store, aliases ...string) *Fixture {
	t.Helper()
	t.Cleanup(func() { store.Close() })
	s := &Fixture{
		Topo: topo.New(store).WithLogger(slog.New(slog.NewTextHandler(io.Discard, nil))), Agents: discovery.NewDialer(),
	}
	t.Cleanup(s.Agents.Close)
	s.must(t, s.Topo.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: proto.String("shop")}))
	s.must(t,
		s.Topo.CreateShard(t.Context(), &topov1.Shard{
			Keyspace: proto.String("shop"), Name: proto.String("0"), Serving: proto.Bool(true),
		}))
	s.Model = New(t, s.Topo, "shop", "0", aliases...)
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
