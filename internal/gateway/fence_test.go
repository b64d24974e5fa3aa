package gateway

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// partition is one gateway's way to the topology, which a test can cut.
type partition struct {
	topo.Store

	mu      sync.Mutex
	isCut   bool
	watches []context.CancelFunc
}

func (p *partition) set(cut bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isCut = cut
	for _, stop := range p.watches {
		stop()
	}
	p.watches = nil
}

func (p *partition) err() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isCut {
		return errors.New("the network is cut")
	}
	return nil
}

func (p *partition) Get(ctx context.Context, key string) (topo.KV, error) {
	if err := p.err(); err != nil {
		return topo.KV{}, err
	}
	return p.Store.Get(ctx, key)
}

func (p *partition) List(ctx context.Context, prefix string) ([]topo.KV, int64, error) {
	if err := p.err(); err != nil {
		return nil, 0, err
	}
	return p.Store.List(ctx, prefix)
}

func (p *partition) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (int64, error) {
	if err := p.err(); err != nil {
		return 0, err
	}
	return p.Store.Txn(ctx, cmps, ops)
}

func (p *partition) KeepAlive(ctx context.Context, id topo.LeaseID) (time.Duration, error) {
	if err := p.err(); err != nil {
		return 0, err
	}
	return p.Store.KeepAlive(ctx, id)
}

func (p *partition) Watch(ctx context.Context, prefix string, revision int64) (<-chan []topo.Event, error) {
	ctx, stop := context.WithCancel(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isCut {
		stop()
		return nil, errors.New("the network is cut")
	}
	p.watches = append(p.watches, stop)
	return p.Store.Watch(ctx, prefix, revision)
}

func TestFence(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := newFixture(t, flavor)
		mustExec(t, b.dial(t, "main"), "CREATE TABLE plain (id int PRIMARY KEY)")
		t.Run("gateways confirm", b.fenceIsConfirmed)
		t.Run("open transactions", b.fenceAwaitsTransactions)
		t.Run("lost connection", b.fenceOutlastsLostConnection)
		t.Run("gateway without etcd", b.fenceStopsStaleGateway)
		t.Run("record of another topology", b.fenceIgnoresForeignRecord)
	})
}

// createUndeclared creates a table in "shop" without a vschema entry.
func (b *fixture) createUndeclared(t *testing.T, table string) {
	t.Helper()
	for i := range b.servers {
		run(t, b.direct(t, i, "shop"), "CREATE TABLE "+table+" (id int NOT NULL)")
	}
}

// declareSharded stores an entry for a table of "shop", by which ID 4 belongs on server 1.
func (b *fixture) declareSharded(t *testing.T, table string) gatewayfence.Change {
	t.Helper()
	stored, revision, err := b.topo.VSchema(t.Context(), "shop")
	if err != nil {
		t.Fatal(err)
	}
	doc, err := vschema.Parse(stored.GetJson())
	if err != nil {
		t.Fatal(err)
	}
	doc.Tables[table] = vschema.TableDoc{ColumnVindexes: []vschema.ColumnVindexDoc{{Column: "id", Name: "hash"}}}
	changed := &topov1.VSchema{Json: new(doc.Encode())}
	if _, err := b.topo.PutVSchema(t.Context(), "shop", changed, revision); err != nil {
		t.Fatal(err)
	}
	return gatewayfence.Change{Database: "shop", Tables: []string{table}}
}

func (b *fixture) runFence(t *testing.T, timeout time.Duration, change gatewayfence.Change) error {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return b.gw.shared.Fence.Require(ctx, change)
}

func (b *fixture) expectRowOnSecondShard(t *testing.T, table string) {
	t.Helper()
	for i, want := range []string{"", "4\n"} {
		if got := rows(t, b.direct(t, i, "shop"), "SELECT id FROM "+table); got != want {
			t.Errorf("server %d has the rows %q, want %q", i, got, want)
		}
	}
}

func (b *fixture) fenceIsConfirmed(t *testing.T) {
	b.createUndeclared(t, "confirmed")
	peer := b.peerGateway(t)
	// These transactions would end with their connections. That of "main" is on a server of "shop".
	bystander, other := peer.dial(t, "shop"), peer.dial(t, "main")
	mustExec(t, bystander, "BEGIN")
	expect(t, bystander, "SELECT COUNT(*) FROM confirmed", "0")
	mustExec(t, other, "BEGIN")
	mustExec(t, other, "INSERT INTO plain VALUES (1)")
	if err := b.runFence(t, time.Minute, b.declareSharded(t, "confirmed")); err != nil {
		t.Fatal(err)
	}
	mustExec(t, bystander, "COMMIT")
	mustExec(t, other, "COMMIT")

	// The check of a new connection must leave no trace in the session.
	c := peer.dial(t, "shop")
	mustExec(t, c, "SET autocommit = 0, sql_select_limit = 0")
	mustExec(t, c, "INSERT INTO confirmed (id) VALUES (4)")
	mustExec(t, c, "COMMIT")
	b.expectRowOnSecondShard(t, "confirmed")
}

func (b *fixture) fenceAwaitsTransactions(t *testing.T) {
	b.createUndeclared(t, "written")
	writer := b.peerGateway(t).dial(t, "shop")
	mustExec(t, writer, "BEGIN")
	mustExec(t, writer, "INSERT INTO written (id) VALUES (4)")
	change := b.declareSharded(t, "written")
	if err := b.runFence(t, 2*time.Second, change); !errcode.Has(err, errcode.FenceIncomplete) {
		t.Errorf("with an uncommitted row on the home shard, the fence returned %v", err)
	}
	mustExec(t, writer, "ROLLBACK")
	if err := b.runFence(t, time.Minute, change); err != nil {
		t.Error(err)
	}
}

// fenceOutlastsLostConnection ends a connection of the fence, as the demotion of a primary does.
func (b *fixture) fenceOutlastsLostConnection(t *testing.T) {
	b.createUndeclared(t, "reparented")
	fence, dial := b.gw.shared.Fence, b.gw.shared.Fence.Dial
	var hasKilled atomic.Bool
	fence.Idle = nil
	fence.Dial = func(ctx context.Context, primary *topov1.Tablet) (*client.Conn, error) {
		conn, err := dial(ctx, primary)
		if err == nil && !hasKilled.Swap(true) {
			_, _ = conn.Exec(ctx, "KILL CONNECTION_ID()") // it reports its own end as an error
		}
		return conn, err
	}
	if err := fence.Require(t.Context(), b.declareSharded(t, "reparented")); err != nil {
		t.Error(err)
	}
}

func (b *fixture) fenceStopsStaleGateway(t *testing.T) {
	b.createUndeclared(t, "missed")
	link := &partition{Store: b.topo.Store}
	peer := b.peerGatewayOn(t, b.gw.cfg, topo.New(link))
	c := peer.dial(t, "shop")
	expect(t, c, "SELECT COUNT(*) FROM missed", "0")
	link.set(true)
	expect(t, c, "SELECT COUNT(*) FROM missed", "0") // no vschema has changed yet
	if err := b.runFence(t, time.Minute, b.declareSharded(t, "missed")); err != nil {
		t.Fatal(err)
	}
	for _, sql := range []string{"INSERT INTO missed (id) VALUES (4)", "SELECT * FROM missed"} {
		_, _, err := c.QueryAll(t.Context(), sql)
		if !strings.Contains(fmt.Sprint(err), fmt.Sprint("PLR", int(errcode.VSchemaOutdated))) {
			t.Errorf("%s with the old vschema returned %v", sql, err)
		}
	}
	mustExec(t, peer.dial(t, "main"), "INSERT INTO plain VALUES (2)")

	link.set(false)
	peer.awaitSnapshot(t, func() bool {
		return peer.gw.targets.Current().VSchema.Database("shop").Table("missed") != nil
	})
	mustExec(t, c, "INSERT INTO missed (id) VALUES (4)")
	b.expectRowOnSecondShard(t, "missed")
}

func (b *fixture) fenceIgnoresForeignRecord(t *testing.T) {
	const future = "9000000000000000"
	key := string(gatewayfence.KeyOf("shop"))
	b.createUndeclared(t, "restored")
	for i := range b.servers {
		rows(t, b.direct(t, i, ""), "CALL "+gatewayfence.WriteProcedure+"('"+key+"', "+future+", 0)")
	}
	expect(t, b.peerGateway(t).dial(t, "shop"), "SELECT COUNT(*) FROM restored", "0")
	if err := b.runFence(t, time.Minute, b.declareSharded(t, "restored")); err != nil {
		t.Fatal(err)
	}
	got := rows(t, b.direct(t, 0, ""), "SELECT value FROM _pelorus.meta WHERE name = ?", key)
	if strings.HasPrefix(got, future) {
		t.Error("the record still hides later changes")
	}
}
