package gateway

import (
	"errors"
	"net"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// databaseName compares keyspace legacy, whose database is olddb, with a database called legacy on
// the reference server.
func (b *fixture) databaseName(t *testing.T, reference string) {
	ctx, server, alias := t.Context(), b.servers[1], topo.Alias("zone1", 900)
	mustExec(t, connect(t, reference, ""), "CREATE DATABASE legacy")
	mustExec(t, connect(t, server.Addr, ""), "CREATE DATABASE olddb")
	host, port, _ := net.SplitHostPort(server.Addr)
	n, _ := strconv.Atoi(port)
	if err := errors.Join(
		b.topo.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("legacy"), DbName: new("olddb")}),
		b.topo.CreateShard(ctx, &topov1.Shard{
			Keyspace: new("legacy"), Name: new("-"), Term: new(uint64(1)), Primary: new(alias), Serving: new(true),
		}),
		b.topo.CreateShard(ctx, &topov1.Shard{Keyspace: new("legacy"), Name: new("-80")}),
		b.topo.CreateTablet(ctx, &topov1.Tablet{
			Alias: new(alias), Cell: new("zone1"), Uid: new(uint32(900)), Keyspace: new("legacy"), Shard: new("-"),
			Type: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), Host: new(host), MysqlPort: new(uint32(n)),
			Flavor: new(b.flavor), ServerVersion: new(server.Version),
		}),
	); err != nil {
		t.Fatal(err)
	}
	c := b.dial(t, "main")
	b.waitFor(t, "keyspace legacy", func() bool { return outcome(runLine(c, "SHOW TABLES FROM legacy")) == "ok\n" })
	b.runScript(t, "testdata/dbname.sql", reference, "legacy")
	for _, q := range []string{"SELECT id FROM legacy.notes", "SELECT n.id FROM legacy.notes n, main.near"} {
		result, err := c.Query(ctx, q)
		if err != nil {
			t.Fatal(err)
		}
		if got := result.Columns()[0].Schema; result.Close() != nil || got != "legacy" {
			t.Errorf("%s: the column is in database %q", q, got)
		}
	}
	rules := `{"rules": [{"from_table": "main.notes", "to_tables": ["legacy.notes"]}]}`
	if _, err := b.topo.PutRoutingRules(ctx, &topov1.RoutingRules{Json: &rules}, 0); err != nil {
		t.Fatal(err)
	}
	b.waitFor(t, "the routing rule", func() bool { return outcome(runLine(c, "SELECT * FROM notes")) == "ok\n" })
	d := b.open(t, "main", "")
	run(t, d, "INSERT INTO notes VALUES (?, 'routed')", 9)
	if got := rows(t, d, "SELECT main.notes.v, ? FROM main.notes WHERE id = ?", 1, 9); got != "routed\t1\n" {
		t.Errorf("routed table: %q", got)
	}
	if err := c.InitDB(ctx, "legacy:-80"); err == nil || !strings.Contains(err.Error(), "not serving") {
		t.Errorf("USE of a shard that is not serving: %v", err)
	}
	mustExec(t, c, "SET transaction_mode = single; BEGIN; DELETE FROM main.near")
	if _, err := c.Exec(ctx, "DELETE FROM legacy.notes"); err == nil || !strings.Contains(err.Error(), "legacy/-") {
		t.Errorf("transaction_mode=single with equal shard names in two keyspaces: %v", err)
	}
}
