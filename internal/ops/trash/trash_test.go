package trash

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A restore of some shards' rows would pass for the whole table.
func TestObstacle(t *testing.T) {
	for want, change := range map[string]func(*shard){
		"":                                      func(*shard) {},
		"shard ks/80- has released its part":    func(s *shard) { s.records = nil },
		"shard ks/80- has been deleted":         func(s *shard) { s.Name = new("80-c0") },
		"only an unfinished copy of it is left": func(s *shard) { s.records[0].Id = new("drop-1.copy") },
		"shard ks/80- does not answer":          func(s *shard) { s.records, s.err = nil, errors.New("down") },
		"no shard reports its part in database lookups": func(s *shard) {
			s.records[0].Databases = []string{"shop", "lookups"}
		},
	} {
		record := &tabletv1.TrashRecord{
			Id: new("drop-1"), Database: &topov1.Database{Name: new("shop"), Keyspace: new("ks")},
			Shards: []string{"-80", "80-"}, Databases: []string{"shop"},
		}
		var shards []*shard
		for _, name := range record.GetShards() {
			shards = append(shards, &shard{
				Shard:   &topov1.Shard{Keyspace: new("ks"), Name: &name, Serving: new(true)},
				records: []*tabletv1.TrashRecord{record},
			})
		}
		change(shards[1])
		if got := join(shards)["drop-1"].obstacle(shards); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestRestoreEntry(t *testing.T) {
	parse := func(text string) *vschema.Document {
		doc, err := vschema.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		return doc
	}
	const table = `"tables": {"t": {"column_vindexes": [{"column": "id", "name": "v"}]}}`
	saved := parse(`{"sharded": true, "vindexes": {"v": {"type": "hash"}}, ` + table + `}`)

	for _, text := range []string{`{"sharded": true}`, `{"sharded": true, "vindexes": {"v": {"type": "xxhash"}}, ` + table + `}`} {
		if err := restoreEntry(parse(text), saved, "t", "t", true); !errcode.Has(err, errcode.RestoreNameTaken) {
			t.Errorf("a table that is placed by %s: got %v", text, err)
		}
	}

	current := parse(`{"sharded": true, "vindexes": {"v": {"type": "xxhash"}}, ` + table + `}`)
	if err := restoreEntry(current, saved, "t", "old", false); err != nil {
		t.Fatal(err)
	}
	if placementOf(current, "old").vindexType != "hash" || placementOf(current, "t").vindexType != "xxhash" {
		t.Errorf("after the name of the vindex was reused, the vschema is %s", current.Encode())
	}
}

// A control node can be lost after any write of a relocation. One whole version must count then.
func TestInterruptedRelocation(t *testing.T) {
	var shards []*shard
	for _, name := range []string{"-80", "80-", "80-c0", "c0-"} {
		shards = append(shards, &shard{Shard: &topov1.Shard{Keyspace: new("ks"), Name: &name}})
	}
	add := func(sh *shard, id string, on ...string) {
		sh.records = append(sh.records, &tabletv1.TrashRecord{
			Id: &id, Database: &topov1.Database{Name: new("shop"), Keyspace: new("ks")}, Shards: on,
		})
	}
	check := func(want string) {
		t.Helper()
		e := join(shards)["drop-1"]
		if len(e) != 1 || e[0].first().GetId() != want || e.obstacle(shards) != "" {
			t.Fatalf("got %d parts, starting with %v; want %s", len(e), e[0].first(), want)
		}
	}
	sources, targets := shards[:2], []*shard{shards[0], shards[2], shards[3]}
	for _, sh := range sources {
		add(sh, "drop-1", "-80", "80-")
	}
	for _, sh := range targets {
		add(sh, "drop-1.copy", "-80", "80-c0", "c0-")
		check("drop-1")
	}
	for _, sh := range targets {
		check("drop-1")
		sh.records[len(sh.records)-1].Complete = new(true)
	}
	for _, sh := range []*shard{sources[1], sources[0]} {
		sh.records = sh.records[1:]
		check("drop-1.copy")
	}
}
