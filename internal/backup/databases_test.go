package backup

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

// snapshotWith returns the records of keyspace k with database d.
func snapshotWith(t *testing.T, home byte, generation uint64, text string, more ...proto.Message) []archive.Record {
	records := map[string]proto.Message{
		topo.KeyspaceKey("k"):      &topov1.Keyspace{Name: new("k")},
		topo.DatabaseKey("k", "k"): &topov1.Database{Name: new("k"), Keyspace: new("k"), Home: []byte{0}},
		topo.DatabaseKey("k", "d"): &topov1.Database{Name: new("d"), Keyspace: new("k"), Home: []byte{home}},
		topo.VSchemaKey("k", "d"):  &topov1.VSchema{Json: &text, Generation: &generation},
	}
	for i, m := range more {
		records[fmt.Sprint(topo.MovementsRange, "k.w", i)] = m
	}
	var list []archive.Record
	for key, m := range records {
		value, err := proto.Marshal(m)
		must(t, err)
		list = append(list, archive.Record{Key: key, Value: value, Revision: 1})
	}
	slices.SortFunc(list, func(a, b archive.Record) int { return strings.Compare(a.Key, b.Key) })
	return list
}

func TestVersions(t *testing.T) {
	const sharded = `{"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {
		"full": {"column_vindexes": [{"column": "id", "name": "h"}]}, "later": {"type": "reference"}}}`
	decode := func(records []archive.Record) *Topology {
		topology, err := decodeTopology(records)
		must(t, err)
		return topology
	}
	// The database is on -80, and its successor on 80-.
	snapshots := []*Topology{decode(snapshotWith(t, 0x10, 100, "")), decode(snapshotWith(t, 0x90, 200, sharded))}
	for _, c := range []struct {
		point   int64
		present string
		want    uint64
	}{{150, "-80 80-", 100}, {250, "-80 80-", 200}, {250, "-80", 100}, {150, "80-", 200}, {150, "", 0}} {
		var got uint64
		versions := versionsOf(snapshots, "k", c.point)["d"]
		isPresent := func(shard string) bool { return strings.Contains(c.present, shard) }
		if d := versions.Existing([]string{"-80", "80-"}, isPresent); d != nil {
			got = d.Generation
		}
		if got != c.want {
			t.Errorf("%+v: got generation %d", c, got)
		}
	}

	text, err := versionsOf(snapshots, "k", 150)["d"].WithMissingEntries("",
		func(table string) (bool, error) { return table == "full", nil })
	must(t, err)
	doc, err := vschema.Parse(text)
	must(t, err)
	if doc.Placement("full") != vschema.Sharded || len(doc.Tables) != 1 || len(doc.Vindexes) != 1 {
		t.Errorf("got %s", text)
	}
}

// TestMoveOfDatabase checks that a restore avoids the cutover, and never removes the database.
func TestMoveOfDatabase(t *testing.T) {
	end := func(shard string) []*reshardv1.MovementEnd {
		return []*reshardv1.MovementEnd{{Keyspace: new("k"), LogicalDatabase: new("d"), Shard: &shard}}
	}
	m := &reshardv1.Movement{
		Kind: move.KindDatabase.Enum(), Sources: end("-80"), Targets: end("80-"),
		Tables: []*reshardv1.MovedTable{{Name: new("t")}},
	}
	before, _, err := NewSnapshot(&archive.Archive{Cluster: "c", Records: snapshotWith(t, 0x10, 1, "", m)})
	must(t, err)
	after, _, err := NewSnapshot(&archive.Archive{Cluster: "c", Records: snapshotWith(t, 0x90, 2, "", m)})
	must(t, err)
	if before.Layout == after.Layout || !before.Moving {
		t.Errorf("the snapshots are %v and %v", before, after)
	}
	orphans := orphansOf(m, true)
	if len(orphans) != 1 || orphans[0].GetShard() != "80-" || len(orphans[0].GetDrop()) > 0 {
		t.Errorf("the orphans are %v", orphans)
	}
	m.Kind = move.KindPlacement.Enum()
	if orphans := orphansOf(m, true); len(orphans) > 0 {
		t.Errorf("a change of placement has the orphans %v", orphans)
	}
}

func TestCopiesOfDatabases(t *testing.T) {
	text, notes, err := DetachVSchema(`{"tables": {"t": {"foreign_keys": [
		{"name": "near", "columns": ["a"], "parent_database": "b-1", "parent_table": "p", "parent_columns": ["id"]},
		{"name": "far", "columns": ["b"], "parent_database": "live", "parent_table": "p", "parent_columns": ["id"]}
		]}}}`,
		"a", map[string]string{"a": "old_a", "b-1": "old_b-1"})
	if err != nil || !strings.Contains(text, `"old_b-1"`) || strings.Contains(text, "live") || len(notes) != 1 {
		t.Errorf("%s, %q, %v", text, notes, err)
	}
	isTaken := func(name string) bool { return name == "old_taken" }
	seen := map[string]bool{"old_taken": true}
	for _, name := range []string{"a", "taken", strings.Repeat("é", 63) + "1", strings.Repeat("é", 63) + "2"} {
		copied := CopyName("old", name, isTaken)
		if err := topo.ValidateDatabaseName(copied); err != nil || seen[copied] {
			t.Errorf("%s becomes %s: %v", name, copied, err)
		}
		seen[copied] = true
	}
}
