package move_test

import (
	"testing"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"

	"google.golang.org/protobuf/proto"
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
			out.Tables[0].Into = proto.String(into)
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
		want string
	}{
		"the same shard": {split, split, "rows of shop/-"}, "other shards": {split, other, ""},
		"a shard's tables and the shard": {split, in, "rows of shop/-"},
		"the same table":                 {in, in, "table main.item"}, "other tables": {in, in2, ""},
		"a moved table that is copied": {in, view, "table shop.item"}, "copied twice": {view, view2, ""},
		"the same copy": {view, view, "table main.a"},
	} {
		for _, got := range []string{move.Conflict(c.a, c.b), move.Conflict(c.b, c.a)} {
			if (got == "") != (c.want == "") || got != c.want && name != "a shard's tables and the shard" {
				t.Errorf("%s: %q, want %q", name, got, c.want)
			}
		}
	}
}
