package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// quietPeriod is how long a test looks for periodic statements. It spans three polls.
const quietPeriod = 3 * time.Second

// loadFixture counts what gateways read in order to know the schema of "shop".
type loadFixture struct {
	*fixture
	meter      *tally.Meter
	stopAgents [2]func()
}

// TestSchemaLoad checks the cost of the catalog on the servers, first without and then with agents.
func TestSchemaLoad(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := &loadFixture{fixture: newFixture(t, flavor)}
		b.meter = tally.New(t, tally.Of(b.servers...)...)
		c := b.dial(t, "shop")
		mustExec(t, c, "CREATE TABLE sbtest1 (id bigint PRIMARY KEY, v int)")
		mustExec(t, c, "CREATE TABLE item (k int)")
		mustExec(t, c, "INSERT INTO sbtest1 (id, v) VALUES (1, 1), (4, 4)")
		t.Run("idle without agents", b.idleWithoutAgents)
		t.Run("servers hang", b.serversHang)

		for i := range b.stopAgents {
			b.stopAgents[i] = b.announce(t, i, b.primaryOf(t, i))
		}
		t.Run("new gateway", b.newGatewayReadsOneShard)
		t.Run("DDL through a gateway", b.gatewayDDL)
		t.Run("DDL on the servers", b.directDDL)
		t.Run("reparent", b.reparent)
		t.Run("agent stops", b.agentStops)
	})
}

// TestSchemaLoadOfTenants checks that the databases of a shard do not cause work for each other.
func TestSchemaLoadOfTenants(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		b := &loadFixture{fixture: newFixture(t, flavor)}
		b.meter = tally.New(t, tally.Of(b.servers...)...)
		const tenants = 10
		var conns []*client.Conn
		for i := range tenants {
			name := fmt.Sprint("tenant", i)
			b.addDatabase(t, name, "shop", 0x90, "")
			conns = append(conns, b.dial(t, name))
			mustExec(t, conns[i], "CREATE TABLE t (id int PRIMARY KEY)")
		}
		useAll := func(t *testing.T) {
			for _, c := range conns {
				expect(t, c, "SELECT COUNT(*) FROM t", "0")
			}
		}

		t.Run("one poll for all", func(t *testing.T) {
			// Each database first catches up with the DDL of the others.
			for i := range tenants {
				if err := b.gw.schemas.Reload(t.Context(), fmt.Sprint("tenant", i)); err != nil {
					t.Fatal(err)
				}
			}
			var took time.Duration
			busy := b.meter.Count(t, func() {
				for began := time.Now(); took < quietPeriod; took = time.Since(began) {
					useAll(t)
					_ = retry.Sleep(t.Context(), 50*time.Millisecond) // the statements check the context
				}
			})
			polls := 0
			for _, s := range busy[1].Statements {
				if strings.Contains(s.SQL, pollText) {
					polls++
				}
			}
			// A database that has become idle meanwhile asks once by itself.
			if limit := int(took/time.Second) + 2 + tenants; polls > limit {
				t.Errorf("the home was polled %d times in %v, want at most %d", polls, took, limit)
			}
			if n := serversAsked(busy[:1], "'tenant"); n > 0 {
				t.Errorf("a shard without the databases was asked for them\n%v", busy)
			}
		})

		tablet := b.primaryOf(t, 1)
		b.announce(t, 1, tablet)
		for i := range tenants {
			awaitCatalog(t, "the versions", func() bool { return b.hasVersion(t, tablet, fmt.Sprint("tenant", i)) })
		}
		t.Run("DDL in one", func(t *testing.T) {
			useAll(t)
			before := b.gw.targets.Current()
			changed := b.meter.Count(t, func() {
				mustExec(t, conns[0], "ALTER TABLE t ADD a int")
				run(t, b.direct(t, 1, "tenant0"), "ALTER TABLE t ADD b int")
				awaitCatalog(t, "the change", func() bool {
					useAll(t)
					return b.schemaOf("tenant0").Table("t").Column("b") != nil
				})
			})
			expectAsked(t, changed, 0, columnsText, "'tenant1'")
			now := b.gw.targets.Current()
			if now.Keeps("tenant0", before.Version) || !now.Keeps("tenant1", before.Version) {
				t.Error("DDL must invalidate the plans of its own database, and no others")
			}
		})
	})
}

// primaryOf returns the primary of shard i of "shop".
func (b *loadFixture) primaryOf(t *testing.T, i int) *topov1.Tablet {
	t.Helper()
	alias := b.gw.targets.Current().Databases["shop"].Shards[i].Primary.Alias
	tablet, _, err := b.topo.TabletByAlias(t.Context(), alias)
	if err != nil {
		t.Fatal(err)
	}
	return tablet
}

// announce starts to announce the schema on server i, and returns after the first version.
func (b *loadFixture) announce(t *testing.T, i int, tablet *topov1.Tablet) (stop func()) {
	t.Helper()
	stop = provision.AnnounceSchema(t, b.servers[i], b.topo, tablet)
	awaitCatalog(t, "the version", func() bool {
		return b.hasVersion(t, tablet, "shop")
	})
	return stop
}

// hasVersion reports whether an agent has announced the schema of a database in "shop".
func (b *loadFixture) hasVersion(t *testing.T, tablet *topov1.Tablet, database string) (has bool) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	bus.WatchSchemaVersions(ctx, b.topo, "shop", func(all map[string]*bus.SchemaVersions) {
		v := all[tablet.GetAlias()].Of(database)
		has = v != nil && v.Summary != nil
		cancel()
	})
	return has
}

// awaitIdle waits until a gateway follows no keyspace, and therefore has no metrics of one.
func (b *fixture) awaitIdle(t *testing.T) {
	t.Helper()
	awaitCatalog(t, "an idle gateway", func() bool {
		metrics := make(chan prometheus.Metric, 100)
		b.gw.schemas.Collect(metrics)
		return len(metrics) == 0
	})
}

// keepUsing runs a point select again and again for the quiet period.
func (b *fixture) keepUsing(t *testing.T) {
	t.Helper()
	c := b.dial(t, "shop")
	for began := time.Now(); time.Since(began) < quietPeriod; {
		expect(t, c, "SELECT v FROM sbtest1 WHERE id = 1", "1")
		_ = retry.Sleep(t.Context(), 50*time.Millisecond) // the statement checks the context
	}
}

// serversAsked returns the number of servers on which a gateway's own account ran a statement that
// contains all the texts.
func serversAsked(r tally.Result, texts ...string) (n int) {
	for _, w := range r {
		asked := false
		for _, s := range w.Statements {
			matches := s.Account == tally.GatewayAccount
			for _, text := range texts {
				matches = matches && strings.Contains(s.SQL, text)
			}
			asked = asked || matches
		}
		if asked {
			n++
		}
	}
	return n
}

// Texts that identify the statements of package shardschema.
const (
	pollText     = "Com_create_table"
	columnsText  = "information_schema.COLUMNS"
	fullReadText = "information_schema.SCHEMATA"
)

func expectAsked(t *testing.T, r tally.Result, want int, texts ...string) {
	t.Helper()
	if got := serversAsked(r, texts...); got != want {
		t.Errorf("%d servers were asked for %q, want %d\n%v", got, texts, want, r)
	}
}

func expectSilence(t *testing.T, r tally.Result) {
	t.Helper()
	for _, w := range r {
		if len(w.Statements) > 0 || w.Logins > 0 {
			t.Errorf("idle gateways caused %d logins on %s\n%v", w.Logins, w.Server, r)
		}
	}
}

func (b *loadFixture) idleWithoutAgents(t *testing.T) {
	busy := b.meter.Count(t, func() { b.keepUsing(t) })
	expectAsked(t, busy, 2, pollText)

	b.awaitIdle(t)
	for i, w := range busy {
		for _, s := range w.Statements {
			if strings.Contains(s.SQL, pollText) {
				open := fmt.Sprint("SELECT id FROM information_schema.processlist WHERE id = ", s.Connection)
				direct := b.direct(t, i, "")
				awaitCatalog(t, "the end of the polling connection", func() bool { return rows(t, direct, open) == "" })
			}
		}
	}
	for i := range b.servers {
		run(t, b.direct(t, i, "shop"), "ALTER TABLE sbtest1 ADD unnoticed int")
	}
	expectSilence(t, b.meter.Count(t, func() { run(t, b.direct(t, 0, ""), "DO SLEEP(?)", quietPeriod.Seconds()) }))

	// The plan is cached, and the statement must still wait for the change.
	expect(t, b.dial(t, "shop"), "SELECT v FROM sbtest1 WHERE id = 1", "1")
	if b.gw.targets.Current().Catalog.Table("shop", "sbtest1").Column("unnoticed") == nil {
		t.Error("the first statement after the pause ran with the old catalog")
	}
}

// serversHang starts a gateway while one shard and another keyspace accept connections but never
// answer.
func (b *loadFixture) serversHang(t *testing.T) {
	ctx := t.Context()
	hung, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	setPort := func(alias string, port int) {
		err := b.topo.UpdateTablet(ctx, alias, func(tablet *topov1.Tablet) error {
			tablet.MysqlPort = new(uint32(port))
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	snap := b.gw.targets.Current()
	for _, alias := range []string{
		snap.Databases["main"].Shards[0].Primary.Alias, snap.Databases["shop"].Shards[0].Primary.Alias,
	} {
		setPort(alias, hung.Addr().(*net.TCPAddr).Port)
		defer setPort(alias, b.servers[0].Port)
	}

	peer := b.peerGateway(t)
	c := peer.dial(t, "shop")
	expect(t, c, "SELECT v FROM sbtest1 WHERE id = 4", "4")
	mustExec(t, c, "UPDATE sbtest1 SET unnoticed = 1 WHERE id = 4")
	if reason := peer.gw.notReadyReason(); reason != "" {
		t.Errorf("the gateway is not ready: %s", reason)
	}
}

func (b *loadFixture) newGatewayReadsOneShard(t *testing.T) {
	b.awaitIdle(t)
	peer := b.peerGateway(t)
	c := peer.dial(t, "shop")
	first := b.meter.Count(t, func() { expect(t, c, "SELECT v FROM sbtest1 WHERE id = 1", "1") })
	expectAsked(t, first, 1, columnsText)
	expectAsked(t, first, 0, "'main'")

	busy := b.meter.Count(t, func() {
		peer.keepUsing(t)
		expect(t, c, "SELECT SUM(v) AS new_plan FROM sbtest1", "5")
	})
	expectAsked(t, busy, 0, pollText)
	expectAsked(t, busy, 0, columnsText)
}

func (b *loadFixture) gatewayDDL(t *testing.T) {
	idle := b.peerGateway(t)
	expect(t, idle.dial(t, "shop"), "SELECT v FROM sbtest1 WHERE id = 1", "1")
	idle.awaitIdle(t)
	c := b.dial(t, "shop")
	expect(t, c, "SELECT v FROM sbtest1 WHERE id = 1", "1")

	dropped := b.meter.Count(t, func() { mustExec(t, c, "DROP TABLE item") })
	expectAsked(t, dropped, 0, fullReadText)
	expectAsked(t, dropped, 0, pollText)
	if b.gw.targets.Current().Catalog.Table("shop", "item") != nil {
		t.Error("the gateway has acknowledged DDL that its catalog lacks")
	}
	if idle.gw.targets.Current().Catalog.Table("shop", "item") == nil {
		t.Error("an idle gateway has read the change")
	}
	expect(t, idle.dial(t, "shop"), "SELECT v FROM sbtest1 WHERE id = 1", "1")
	if idle.gw.targets.Current().Catalog.Table("shop", "item") != nil {
		t.Error("a statement ran before its gateway knew of acknowledged DDL")
	}
}

func (b *loadFixture) directDDL(t *testing.T) {
	has := func(column string, drifts int) func() bool {
		return func() bool {
			db := b.schemaOf("shop")
			return db.Table("sbtest1").Column(column) != nil && len(db.Drifts()) == drifts
		}
	}
	awaitCatalog(t, "the keyspace", has("v", 0))
	changes := b.meter.Count(t, func() {
		run(t, b.direct(t, 0, "main"), "CREATE TABLE unrelated (a int); ALTER TABLE unrelated ADD b int")
		run(t, b.direct(t, 1, "shop"), "ALTER TABLE sbtest1 ADD direct int")
		awaitCatalog(t, "the drift", has("direct", 1))
		// Neither the binlog nor a gateway names this statement.
		run(t, b.direct(t, 0, "shop"), "SET sql_log_bin = 0; ALTER TABLE sbtest1 ADD direct int")
		awaitCatalog(t, "the end of the drift", has("direct", 0))
	})
	expectAsked(t, changes, 0, fullReadText)
	expectAsked(t, changes, 0, pollText)

	// Neither a statement nor Reload waits for the agents.
	for i := range b.servers {
		run(t, b.direct(t, i, "shop"), "CREATE TABLE item (k int)")
	}
	expect(t, b.dial(t, "shop"), "SELECT COUNT(*) FROM item", "0")
	for i := range b.servers {
		run(t, b.direct(t, i, "shop"), "ALTER TABLE sbtest1 ADD reloaded int")
	}
	if err := b.gw.schemas.Reload(t.Context(), "shop"); err != nil || !has("reloaded", 0)() {
		t.Errorf("Reload has missed a change: %v", err)
	}
}

// reparent gives the first shard a primary with another name and address for the same server.
func (b *loadFixture) reparent(t *testing.T) {
	next := b.primaryOf(t, 0)
	next.Uid = new(uint32(300))
	next.Alias = new(topo.Alias("zone1", 300))
	next.Host = new("localhost")
	b.keepUsing(t)
	moved := b.meter.Count(t, func() {
		err := errors.Join(b.topo.CreateTablet(t.Context(), next),
			b.topo.UpdateShard(t.Context(), "shop", "-80", func(s *topov1.Shard) error {
				s.Term = new(s.GetTerm() + 1)
				s.Primary = next.Alias
				return nil
			}))
		if err != nil {
			t.Fatal(err)
		}
		b.stopAgents[0]()
		b.announce(t, 0, next)
		b.keepUsing(t)
	})
	expectAsked(t, moved, 0, fullReadText)
}

func (b *loadFixture) agentStops(t *testing.T) {
	b.stopAgents[1]()
	b.keepUsing(t)
	run(t, b.direct(t, 1, "shop"), "ALTER TABLE sbtest1 ADD polled int")
	awaitCatalog(t, "a change without an agent", func() bool {
		return b.schemaOf("shop").Table("sbtest1").Column("polled") != nil
	})
}
