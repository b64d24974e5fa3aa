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
		"":                                   func(*shard) {},
		"shard ks/80- has released its part": func(s *shard) { s.records = nil },
		"shard ks/80- no longer serves":      func(s *shard) { s.Serving = new(false) },
		"shard ks/80- does not answer":       func(s *shard) { s.records, s.err = nil, errors.New("down") },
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
