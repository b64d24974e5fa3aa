package move_test

import (
	"fmt"
	"iter"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// endsIn returns ends in the keyspace shop. database is "" for its first.
func endsIn(database string, shards ...string) (ends []*reshardv1.MovementEnd) {
	for _, shard := range shards {
		e := &reshardv1.MovementEnd{Keyspace: new("shop"), Shard: &shard}
		if database != "" {
			e.LogicalDatabase = &database
		}
		ends = append(ends, e)
	}
	return ends
}

func TestKindOf(t *testing.T) {
	renamed := []*reshardv1.MovedTable{{Name: new("item"), Into: new("copy")}}
	for _, c := range []struct {
		m    *reshardv1.Movement
		want reshardv1.MovementKind
	}{
		{&reshardv1.Movement{Sources: endsIn("", "-"), Targets: endsIn("", "-80", "80-")}, move.KindReshard},
		{&reshardv1.Movement{Sources: endsIn("", "-"), Targets: endsIn("tenant", "-")}, move.KindTables},
		{
			&reshardv1.Movement{Sources: endsIn("", "-"), Targets: endsIn("", "-"), Tables: renamed},
			move.KindMaterialize,
		},
		{&reshardv1.Movement{Kind: move.KindPlacement.Enum(), Tables: renamed}, move.KindPlacement},
	} {
		if got := move.KindOf(c.m); got != c.want {
			t.Errorf("KindOf(%v) = %v, want %v", c.m, got, c.want)
		}
	}
}

// TestParts checks which shards and streams have the tables of each database, all named item.
func TestParts(t *testing.T) {
	item := func(on *reshardv1.Placement) []*reshardv1.MovedTable {
		return []*reshardv1.MovedTable{{Name: new("item"), OnSources: on, OnTargets: on}}
	}
	m := &reshardv1.Movement{
		Sources: endsIn("", "-80", "80-"), Targets: endsIn("", "-40", "40-c0", "c0-"), Tables: item(move.Pinned("00")),
	}
	for _, d := range []*reshardv1.MovedDatabase{
		{Name: new("reference"), Spread: new(true), Home: []byte{0xff}, Tables: item(nil)},
		{Name: new("low"), Home: []byte{0x41}, Tables: item(nil)},
		{Name: new("dropped"), Home: []byte{0x41}, Tables: item(nil)},
		{Name: new("high"), Home: []byte{0xc0}, Tables: item(nil)},
	} {
		move.AddDatabase(m, d)
	}
	move.RemoveDatabase(m, "dropped")

	shards := func(ends []*reshardv1.MovementEnd) (names []string) {
		for _, e := range ends {
			names = append(names, e.GetShard())
		}
		return names
	}
	var got []string
	for _, part := range move.Parts(m) {
		got = append(got, fmt.Sprint(move.TableID(part, "item"), shards(part.GetSources()), shards(part.GetTargets())))
	}
	if want := []string{
		"item[-80 80-] [-40 40-c0 c0-]", "`high`.`item`[80-] [c0-]", "`low`.`item`[-80] [40-c0]",
		"`reference`.`item`[-80 80-] [-40 40-c0 c0-]",
	}; !slices.Equal(got, want) {
		t.Errorf("the parts are %q, want %q", got, want)
	}

	ids := func(tables iter.Seq2[string, *reshardv1.MovedTable]) (list []string) {
		for id := range tables {
			list = append(list, id)
		}
		return list
	}
	for source, want := range [][]string{{"item", "`low`.`item`", "`reference`.`item`"}, {"item", "`high`.`item`"}} {
		if got := ids(move.TablesFrom(m, source)); !slices.Equal(got, want) {
			t.Errorf("source %d streams %q, want %q", source, got, want)
		}
	}

	part := move.PartOf(m, move.FindDatabase(m, "low"))
	part.Tables = nil
	move.StorePart(m, part)
	if got, want := ids(move.AllTables(m)), []string{"item", "`high`.`item`", "`reference`.`item`"}; !slices.Equal(got,
		want) {
		t.Errorf("after StorePart the tables are %q, want %q", got, want)
	}
}

func TestConflictOfDatabases(t *testing.T) {
	between := func(source, target string) *reshardv1.Movement {
		return &reshardv1.Movement{
			Sources: endsIn(source, "-80"), Targets: endsIn(target, "-80"),
			Tables: []*reshardv1.MovedTable{{Name: new("item")}},
		}
	}
	newHome := &reshardv1.Movement{Kind: move.KindDatabase.Enum(), Sources: endsIn("b", "-80"),
		Targets: endsIn("b", "80-")}
	for name, c := range map[string]struct {
		other *reshardv1.Movement
		want  bool
	}{
		"an equal name in other databases": {between("c", "d"), false},
		"the same table":                   {between("b", "c"), true},
		"a move of the database":           {newHome, true},
	} {
		if got := move.ShareRows(between("a", "b"), c.other); got != c.want {
			t.Errorf("%s: %t, want %t", name, got, c.want)
		}
	}
}

// TestKeepingCounter checks that the target sees the highest ID of a batch, also if its row is
// gone.
func TestKeepingCounter(t *testing.T) {
	table, err := move.NewTable("shop", &catalog.Table{
		Name:    "job",
		Columns: []catalog.Column{{Name: "id", Type: catalog.ParseType("int", ""), AutoIncrement: true}},
		Indexes: []catalog.Index{index("PRIMARY", "id")},
	})
	if err != nil {
		t.Fatal(err)
	}
	table = table.KeepingCounter()
	b := table.NewBatch()
	for _, id := range []string{"9", "11", "10"} {
		row := table.RowFromText([][]byte{[]byte(id)})
		b.AddChange(move.Row{}, row)
		b.AddChange(row, move.Row{})
	}
	var got []string
	for sql := range b.Statements(1000) {
		got = append(got, sql)
	}
	at := slices.Index(got, "INSERT IGNORE INTO `shop`.`job` (`id`) VALUES (11)")
	if at < 0 || !slices.Contains(got[at:], "DELETE FROM `shop`.`job` WHERE `id` = 11") {
		t.Errorf("the statements are %q", got)
	}
}
