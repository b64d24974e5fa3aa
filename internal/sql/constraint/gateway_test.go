package constraint

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestFaultNamesTheTriggerThatCannotRun(t *testing.T) {
	shard := catalogtest.Shard(catalogtest.MySQL, "d", "t (id bigint primary key)")
	shard.Tables["t"].GatewayTriggers = []catalog.Trigger{
		{Name: "good", Timing: "AFTER", Event: "INSERT", Body: "DO 1"},
		{Name: "bad", Timing: "AFTER", Event: "INSERT", Body: "GET DIAGNOSTICS CONDITION 1 @v = ROW_NUMBER"},
	}
	s := Schema{Catalog: catalog.New(1, catalog.Merge("d", shard))}
	f := s.CheckGatewayTriggers(&vschema.Table{Name: "t", Database: &vschema.Database{Name: "d", Sharded: true}})
	if f == nil || f.Object != "trigger d.bad" {
		t.Errorf("got %+v, want the fault of trigger d.bad", f)
	}
}
