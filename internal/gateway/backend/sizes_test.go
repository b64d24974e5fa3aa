package backend

import (
	"maps"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestAddSizes(t *testing.T) {
	const document = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
		"orders": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "country": {"type": "reference"}}}`
	inputs := map[string]vschema.Input{"shop": {Shards: []string{"-80", "80-"}, JSON: document}}
	cluster, errs := vschema.NewCluster(inputs, "", 1)
	for _, err := range errs {
		t.Fatal(err)
	}
	first := map[string]plan.TableSize{
		"orders": {Rows: 10, DataLength: 100, AutoIncrement: 31}, "country": {Rows: 7}, "unsharded": {Rows: 3},
	}
	second := map[string]plan.TableSize{"orders": {Rows: 20, DataLength: 300, AutoIncrement: 29}, "country": {Rows: 7}}
	for name, c := range map[string]struct {
		answers []map[string]plan.TableSize
		want    map[string]plan.TableSize
	}{
		"all shards": {
			[]map[string]plan.TableSize{first, second},
			map[string]plan.TableSize{"orders": {Rows: 30, DataLength: 400, AutoIncrement: 31}},
		},
		"one is down": {
			[]map[string]plan.TableSize{second},
			map[string]plan.TableSize{"orders": {Rows: 40, DataLength: 600, AutoIncrement: 29}},
		},
		"all are down": {},
	} {
		if got := addSizes(cluster.Database("shop"), c.answers, 2); !maps.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
