package schematrack

import (
	"context"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

func TestCutovers(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var c Cutovers
		k := catalog.Merge("shop", &catalog.Shard{Tables: map[string]*catalog.Table{
			"t": {Name: "t"}, "v": {Name: "v", View: &catalog.View{Definition: "select `a` from `shop`.`t`"}},
		}})
		announce := func(phase bus.Phase) {
			c.handle(bus.SchemaChange{Keyspace: "shop", Names: []string{"t"}, Phase: phase}, k)
		}
		want := func(wait time.Duration, fails bool, epoch *uint64, inTxn bool, keyspace, sql string) {
			t.Helper()
			start := time.Now()
			err := c.Admit(func() context.Context { return t.Context() }, epoch, inTxn, keyspace, []byte(sql))
			if time.Since(start) != wait || errcode.Has(err, errcode.TxnRolledBack) != fails {
				t.Errorf("%s in %q: waited %v, %v", sql, keyspace, time.Since(start), err)
			}
		}
		var old, fresh uint64
		announce(bus.Buffer)
		want(0, false, &old, true, "shop", "UPDATE t")
		want(0, false, &fresh, false, "shop", "SELECT * FROM other")
		want(0, false, &fresh, false, "elsewhere", "SELECT * FROM t")
		time.AfterFunc(time.Second, func() { announce(bus.Release) })
		want(time.Second, false, &fresh, false, "elsewhere", "SELECT * FROM shop.t")
		want(0, false, &old, true, "shop", "UPDATE t") // the attempt was abandoned

		announce(bus.Buffer)
		announce(bus.Swap)
		want(0, true, &old, true, "shop", "UPDATE t")
		want(bufferTimeout, false, &fresh, false, "shop", "SELECT * FROM v") // the control node has died
		want(0, true, &old, true, "shop", "SELECT * FROM v")
		want(0, false, &old, true, "shop", "COMMIT")
		want(0, false, &fresh, true, "shop", "UPDATE t")
	})
}
