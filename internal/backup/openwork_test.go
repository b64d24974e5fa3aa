package backup

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

func TestDescribeBatches(t *testing.T) {
	barriers := vschema.Barriers{
		{Workflow: "shop.batch-1", Class: vschema.KeyBarrier, Table: "orders"},
		{Workflow: "shop.alter", Class: vschema.RowsBarrier, Table: "items"},
	}
	snapshot := &Topology{Databases: map[string]*topo.Database{
		"shop":  {Name: "shop", Keyspace: "shop", Barriers: barriers},
		"other": {Name: "other", Keyspace: "other", Barriers: barriers},
	}}
	notes := describeBatches([]string{"shop"}, snapshot, snapshot)
	if len(notes) != 1 || !strings.Contains(notes[0], "shop.orders") {
		t.Errorf("got the notes %q", notes)
	}
}
