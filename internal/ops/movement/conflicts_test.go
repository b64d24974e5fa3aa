package movement

import (
	"context"
	"strconv"
	"testing"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	"google.golang.org/protobuf/proto"
)

// mergeFixture holds two sources and one merge target.
type mergeFixture struct {
	*Sessions
	t *testing.T
	// reader is a second session on the target.
	reader *client.Conn
}

func newMergeFixture(t *testing.T, flavor string) *mergeFixture {
	t.Helper()
	dial := func(s *servers.Server) *client.Conn {
		c, err := client.Dial(t.Context(), client.Config{
			Network: "unix", Addr: s.Socket, User: "root", InitSQL: move.SessionSQL(),
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	end := func(shard string) *reshardv1.MovementEnd {
		return &reshardv1.MovementEnd{Keyspace: new("shop"), Shard: &shard, Database: new("shop")}
	}
	m := &reshardv1.Movement{
		Workflow: new("shop.merge"), Generation: proto.Uint32(1),
		Sources: []*reshardv1.MovementEnd{end("-80"), end("80-")}, Targets: []*reshardv1.MovementEnd{end("-")},
		Tables: []*reshardv1.MovedTable{
			{Name: new("item"), OnSources: &reshardv1.Placement{Columns: []string{"owner"}}},
		},
	}
	var started []*servers.Server
	for id := range uint32(3) {
		started = append(started, servers.StartWith(t, flavor, servers.Options{ServerID: id + 1}))
	}
	b := &mergeFixture{
		t: t, reader: dial(started[2]),
		Sessions: &Sessions{
			Movement: m, Sources: []*client.Conn{dial(started[0]), dial(started[1])},
			Targets: []*client.Conn{dial(started[2])}, sourcesOf: [][]int{{0, 1}},
		},
	}
	for _, c := range append(b.Sources[:2:2], b.Targets[0]) {
		b.run(c, "CREATE DATABASE shop", "CREATE TABLE shop.item (id VARCHAR(20) PRIMARY KEY, owner INT, u INT UNIQUE)")
	}
	b.run(b.Targets[0], "CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+
		")", "CREATE TABLE "+move.ConflictTable+" ("+move.ConflictTableDefinition+")")
	return b
}

func (b *mergeFixture) run(c *client.Conn, statements ...string) {
	b.t.Helper()
	for _, s := range statements {
		if _, err := c.Exec(b.t.Context(), s); err != nil {
			b.t.Fatalf("%.200s: %v", s, err)
		}
	}
}

func (b *mergeFixture) read(c *client.Conn, query string) string {
	b.t.Helper()
	_, rows, err := c.QueryAll(b.t.Context(), query)
	if err != nil || len(rows) != 1 {
		b.t.Fatalf("%s: %d rows, %v", query, len(rows), err)
	}
	return rows[0][0].String()
}

// catchUpWithConflicts sets the streams to the sources' positions and records a conflict key for
// each target row that query returns.
func (b *mergeFixture) catchUpWithConflicts(query string) {
	b.t.Helper()
	_, rows, err := b.Targets[0].QueryAll(b.t.Context(), query)
	if err != nil {
		b.t.Fatal(err)
	}
	conflicts := make([]move.ConflictKey, len(rows))
	for i, r := range rows {
		conflicts[i] = move.ConflictKey{Table: "item", Key: move.Key{"'" + r[0].String() + "'"}}
	}
	for i, c := range b.Sources {
		at, err := tailer.Position(b.t.Context(), c)
		if err != nil {
			b.t.Fatal(err)
		}
		id := move.StreamID(b.Movement, i)
		b.run(b.Targets[0], move.DropStreamSQL(id), move.CreateStreamSQL(id, 0, at.String(), ""))
		statements, err := move.AddConflictsSQL(id, conflicts, 1<<16)
		if err != nil {
			b.t.Fatal(err)
		}
		for s := range statements {
			b.run(b.Targets[0], s)
		}
	}
}

const (
	checksumQuery = "SELECT CONCAT(COUNT(*), ' ', COALESCE(SUM(CRC32(CONCAT_WS(',', id, owner, u))), 0)) " +
		"FROM shop.item"
	countConflictsQuery = "SELECT COUNT(*) FROM " + move.ConflictTable
)

// TestResolveConflicts checks that ReduceConflicts clears the conflict keys of correct rows and
// recopies the others. resolveConflicts must fix the rest after writes have stopped.
func TestResolveConflicts(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const rows = 12_000 // more than a cutover allows or one statement updates
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			b := newMergeFixture(t, flavor)
			to := b.Targets[0]
			fill := func(where string) string {
				return "INSERT INTO shop.item WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM " +
					"n WHERE i < " + strconv.Itoa(rows) + ") SELECT CONCAT('row ', i), i % 2, i FROM n WHERE " + where
			}
			for _, c := range append(b.Sources[:2:2], to) {
				b.run(c,
					map[bool]string{
						true:  "SET SESSION max_recursive_iterations = 100000",
						false: "SET SESSION cte_max_recursion_depth = 100000",
					}[c.IsMariaDB()])
			}
			b.run(b.Sources[0], fill("i % 2 = 0"))
			b.run(b.Sources[1], fill("i % 2 = 1"))
			b.run(to, fill("TRUE"))
			want := b.read(to, checksumQuery)
			all := "SELECT id FROM shop.item"
			b.catchUpWithConflicts(all)
			// Corrupt half of the rows: give them another row's unique value, change their owner or
			// delete them.
			b.run(to, "UPDATE shop.item SET u = u + 100000 WHERE u <= 3000",
				"UPDATE shop.item SET u = u - 100001 WHERE u BETWEEN 100002 AND 103000",
				"UPDATE shop.item SET owner = 5 WHERE u BETWEEN 3001 AND 5000",
				"DELETE FROM shop.item WHERE u BETWEEN 5001 AND 6000")
			if b.read(to, checksumQuery) == want {
				t.Fatal("nothing is wrong: the test proves nothing")
			}
			if err := b.ReduceConflicts(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := b.read(to, checksumQuery); got != want {
				t.Errorf("the target has %s, want %s", got, want)
			}
			if left := b.read(to, countConflictsQuery); left != "0" {
				t.Errorf("%s conflict keys remain", left)
			}

			b.catchUpWithConflicts(all + " WHERE u <= 4")
			b.run(to, "UPDATE shop.item SET u = -1 WHERE u = 1", "UPDATE shop.item SET u = 1 WHERE u = 2",
				"UPDATE shop.item SET u = 2 WHERE u = -1", "DELETE FROM shop.item WHERE u = 3")
			if err := resolveConflicts(t.Context(), to, b.Movement, func(context.Context) (*Sessions, error) {
				return b.Sessions, nil
			}); err != nil {
				t.Fatal(err)
			}
			if got := b.read(b.reader, checksumQuery); got != want {
				t.Errorf("after resolveConflicts the target has %s, want %s", got, want)
			}
		})
	}
}
