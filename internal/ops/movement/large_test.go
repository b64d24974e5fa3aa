package movement

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func endsOf(shards ...string) (out []*reshardv1.MovementEnd) {
	for _, s := range shards {
		out = append(out, &reshardv1.MovementEnd{Keyspace: new("k"), Shard: &s})
	}
	return out
}

func TestShardGroups(t *testing.T) {
	for name, c := range map[string]struct {
		sources, targets []string
		want             []shardGroup
	}{
		"split": {
			[]string{"80-", "-80"}, []string{"-40", "c0-", "40-80", "80-c0"},
			[]shardGroup{{[]int{1}, []int{0, 2}}, {[]int{0}, []int{3, 1}}},
		},
		"merge": {
			[]string{"-40", "40-80", "80-c0", "c0-"}, []string{"-80", "80-"},
			[]shardGroup{{[]int{0, 1}, []int{0}}, {[]int{2, 3}, []int{1}}},
		},
		"no common bound": {
			[]string{"-55", "55-aa", "aa-"}, []string{"-80", "80-"},
			[]shardGroup{{[]int{0, 1, 2}, []int{0, 1}}},
		},
	} {
		got, err := shardGroups(&reshardv1.Movement{Sources: endsOf(c.sources...), Targets: endsOf(c.targets...)})
		if err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %v, %v, want %v", name, got, err, c.want)
		}
	}
}

// TestTableLists checks that a list means the same in both forms, as a fact and in the movement.
func TestTableLists(t *testing.T) {
	m := &reshardv1.Movement{JoinedTables: []string{"t3"}}
	for i := range 4 {
		m.Tables = append(m.Tables, &reshardv1.MovedTable{Name: new(fmt.Sprint("t", i))})
	}
	want := []string{"t0", "t2"}
	for name, facts := range map[string]workflow.Facts{
		"plain":      {factCreated + "-": workflow.Texts(slices.Clone(want))},
		"complement": {factExcept + factCreated + "-": workflow.Texts([]string{"t1"})},
	} {
		if got := tableList(facts, m, factCreated+"-"); !slices.Equal(got, want) {
			t.Errorf("%s: the fact has %v, want %v", name, got, want)
		}
	}
	all := workflow.Facts{factExcept + factCreated + "-": workflow.Texts(nil)}
	if got := tableList(all, m, factCreated+"-"); len(got) != 3 {
		t.Errorf("an empty complement gives %v, want all initial tables", got)
	}
}
