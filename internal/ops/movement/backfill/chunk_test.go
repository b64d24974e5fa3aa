package backfill

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	"google.golang.org/protobuf/proto"
)

// fixture holds a filler and an application session on one server. The owner table has the rows a,
// b and c, and the lookup table is empty.
type fixture struct {
	*filler
	t   *testing.T
	app *server
}

func newFixture(t *testing.T, s *servers.Server, more ...string) *fixture {
	b := &fixture{t: t}
	store := mem.New()
	t.Cleanup(func() { store.Close() })
	tp := topo.New(store).WithLogger(slog.New(slog.DiscardHandler))
	shard := &topov1.Shard{Keyspace: proto.String("shop"), Name: proto.String("0"), Serving: proto.Bool(true)}
	b.must(tp.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: shard.Keyspace}))
	b.must(tp.CreateShard(t.Context(), shard))
	dial := func() *server {
		c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: s.Socket, User: "root"})
		b.must(err)
		t.Cleanup(func() { c.Close() })
		on := &server{c, &movement.Primary{Shard: shard}}
		b.exec(on, move.SessionSQL()...)
		b.exec(on, sessionSQL...)
		return on
	}
	b.app = dial()
	b.exec(b.app, "DROP DATABASE IF EXISTS shop", "CREATE DATABASE shop", "USE shop",
		"CREATE TABLE item_name (name VARCHAR(50) NOT NULL, keyspace_id VARBINARY(128) NOT NULL, PRIMARY KEY (name, "+
			"keyspace_id))",
		"CREATE TABLE item (no INT PRIMARY KEY, id INT NOT NULL, name VARCHAR(50) NOT NULL)",
		"INSERT INTO item VALUES (1, 1, 'a'), (2, 2, 'b'), (3, 3, 'c')")
	b.exec(b.app, more...)
	by, err := vindex.New("consistent_lookup", "by_name",
		map[string]string{"table": "item_name", "from": "name", "to": "keyspace_id"}, vindex.Options{})
	b.must(err)
	hash, err := vindex.New("xxhash", "hash", nil, vindex.Options{})
	b.must(err)
	tables, err := tabledef.Load(t.Context(), b.app.Conn, "shop", []string{"item"})
	b.must(err)
	keyspace := &vschema.Database{Name: "shop"}
	owner := &vschema.Table{
		Name: "item", Database: keyspace, ColumnVindexes: []vschema.ColumnVindex{
			{Vindex: hash, Columns: []string{"id"}},
		},
	}
	b.filler = &filler{
		lookupSpec: &lookupSpec{
			owner: owner, lookupVindex: by.(vindex.Lookup), table: &vschema.Table{Database: keyspace},
		},
		job: &job{Deps: Deps{Deps: movement.Deps{Topo: tp}}}, ownerTable: tables[0], conn: dial(),
		lookupShards: []*server{dial()}, database: "shop",
	}
	b.placement, err = b.ownerTable.Placement(hash, []string{"id"})
	b.must(err)
	b.projection, err = b.ownerTable.Project([]string{"id", "name"})
	b.must(err)
	return b
}

func (b *fixture) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *fixture) exec(on *server, statements ...string) {
	b.t.Helper()
	for _, sql := range statements {
		_, err := on.Exec(b.t.Context(), sql)
		b.must(err)
	}
}

// runPass scans the table as if the given number of passes had completed.
func (b *fixture) runPass(passes int, wantAdded bool) {
	b.t.Helper()
	b.added = false
	if next, err := b.fillChunk(b.t.Context(), checkpoint{Passes: passes}); err != nil || next != nil ||
		b.added != wantAdded {
		b.t.Fatalf("pass ended at %v, added rows: %v (%v)", next, b.added, err)
	}
}

func (b *fixture) wantFound(names ...string) {
	b.t.Helper()
	_, rows, err := b.lookupShards[0].QueryAll(b.t.Context(),
		"SELECT GROUP_CONCAT(name ORDER BY name) FROM shop.item_name")
	if err != nil || rows[0][0].String() != strings.Join(names, ",") {
		b.t.Errorf("the lookup rows are %s (%v), want %s", rows, err, names)
	}
}

// TestAdd checks that lookup rows are added for exactly the existing owner rows, despite concurrent
// changes.
func TestAdd(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		t.Run("the lock is lost", func(t *testing.T) {
			b := newFixture(t, s)
			b.must(b.add(t.Context(), b.lookupShards[0], []entry{{from: "('a')", all: "('a', 0x01)"}}))
			b.exec(b.app, fmt.Sprint("KILL ", b.conn.ConnectionID()))
			if err := b.add(t.Context(), b.lookupShards[0], []entry{{from: "('b')", all: "('b', 0x01)"}}); err == nil {
				t.Error("a lookup row was added after the lock on its owner's row was lost")
			}
			b.wantFound("a")
		})
		t.Run("rows are moved or deleted before they are locked", func(t *testing.T) {
			b := newFixture(t, s)
			rows, err := b.read(t.Context(), b.projection.ValuesSQL(move.Range{}))
			b.must(err)
			b.exec(b.app, "UPDATE item SET no = 9 WHERE no = 1", "DELETE FROM item WHERE no = 2",
				"UPDATE item SET no = 1 WHERE no = 3")
			b.must(b.fillRange(t.Context(), move.Range{}, rows))
			b.wantFound("a", "c")
		})
		t.Run("unusual key types", func(t *testing.T) {
			for _, column := range []string{
				"DATE DEFAULT '2020-02-30'", "DATETIME DEFAULT '0000-00-00'",
				"TIMESTAMP(3) DEFAULT '2020-01-01 01:02:03.456'", "VARCHAR(9) CHARSET latin1 DEFAULT 'é '",
				"BINARY(4) DEFAULT 0xff27", "ENUM('y', 'x') DEFAULT 'x'", "BIT(9) DEFAULT 257",
				"DECIMAL(9, 3) DEFAULT -1.5", "YEAR DEFAULT 0",
			} {
				t.Log(column)
				b := newFixture(t, s,
					"ALTER TABLE item ADD odd "+column+" NOT NULL, DROP PRIMARY KEY, ADD PRIMARY KEY (odd, no)")
				b.runPass(0, true)
				b.wantFound("a", "b", "c")
			}
		})
		t.Run("a row is being inserted", func(t *testing.T) {
			b := newFixture(t, s)
			b.exec(b.app, "BEGIN", "INSERT INTO item VALUES (4, 4, 'd')")
			b.runPass(0, true)
			b.wantFound("a", "b", "c")
		})
		t.Run("lookup rows in latin1 are found again", func(t *testing.T) {
			b := newFixture(t, s, "ALTER TABLE item_name CONVERT TO CHARSET latin1",
				"UPDATE item SET name = CONCAT('é', name)")
			b.runPass(0, true)
			rows, err := b.read(t.Context(), b.projection.ValuesSQL(move.Range{}))
			b.must(err)
			if rows, err = b.possiblyMissing(t.Context(), rows); err != nil || len(rows) > 0 {
				t.Errorf("%d rows appear to have no lookup row (%v)", len(rows), err)
			}
		})
		t.Run("later passes lock only if lookup rows are missing", func(t *testing.T) {
			b := newFixture(t, s)
			b.runPass(0, true)
			b.exec(b.app, "DELETE FROM item_name WHERE name = 'b'")
			b.runPass(1, true)
			b.exec(b.app, "BEGIN", "DELETE FROM item")
			b.runPass(2, false)
			b.wantFound("a", "b", "c")
		})
	})
}
