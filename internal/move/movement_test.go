package move_test

import (
	"testing"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
)

// TestConflict checks that only one workflow at a time can move a set of rows, while many can copy
// them.
func TestConflict(t *testing.T) {
	end := func(keyspace, shard string) []*reshardv1.MovementEnd {
		return []*reshardv1.MovementEnd{{Keyspace: &keyspace, Shard: &shard}}
	}
	movement := func(from, to []*reshardv1.MovementEnd, table, into string) *reshardv1.Movement {
		out := &reshardv1.Movement{Sources: from, Targets: to, Tables: []*reshardv1.MovedTable{{Name: &table}}}
		if into != "" {
			out.Tables[0].Into = new(into)
		}
		return out
	}
	split, other := movement(end("shop", "-"), end("shop", "-80"), "item", ""),
		movement(end("shop", "80-c0"), end("shop", "80-"), "item", "")
	in, in2 := movement(end("main", "0"), end("shop", "-"), "item", ""),
		movement(end("main", "0"), end("shop", "-"), "order", "")
	view, view2 := movement(end("shop", "-"), end("main", "0"), "item", "a"),
		movement(end("shop", "-"), end("main", "0"), "item", "b")
	for name, c := range map[string]struct {
		a, b *reshardv1.Movement
		want bool
	}{
		"the same shard": {split, split, true}, "other shards": {split, other, false},
		"a shard's tables and the shard": {split, in, true},
		"the same table":                 {in, in, true}, "other tables": {in, in2, false},
		"a moved table that is copied": {in, view, true}, "copied twice": {view, view2, false},
		"the same copy": {view, view, true},
	} {
		for _, got := range []bool{move.ShareRows(c.a, c.b), move.ShareRows(c.b, c.a)} {
			if got != c.want {
				t.Errorf("%s: %t, want %t", name, got, c.want)
			}
		}
	}
}
