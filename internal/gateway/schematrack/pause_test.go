package schematrack

import (
	"context"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

func TestPause(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var c Cutovers
		waits := func(inTxn bool, sessionDatabase string, used ...string) bool {
			var o Observer
			c.Observe(&o, inTxn)
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			waited, _ := o.AwaitPause(ctx, sessionDatabase, used)
			return waited && o.MayApply()
		}
		paused := []string{"shop", "wiki"}
		c.Pause(t.Context(), paused)
		// Neither of these concerns the pause.
		c.Apply(bus.SchemaChange{Database: "shop", Names: []string{"t"}, Phase: bus.Release}, nil)
		c.Resume([]string{"other"})
		if !waits(false, "wiki") || !waits(false, "") || !waits(false, "other", "shop") {
			t.Error("a transaction has begun during the pause")
		}
		if waits(true, "shop") || waits(false, "other", "other") {
			t.Error("an open or unrelated transaction waits")
		}
		c.Resume(paused)
		if waits(false, "shop") {
			t.Error("the pause has not ended")
		}
		c.Pause(t.Context(), paused)
		<-time.After(pauseTimeout + time.Second)
		if waits(false, "shop") {
			t.Error("the pause has not expired")
		}
	})
}

func TestRunsDDL(t *testing.T) {
	for body, want := range map[string]bool{
		"TRUNCATE t":                         true,
		"BEGIN ALTER TABLE t ADD c int; END": true,
		"DROP TABLE t":                       true,
		"EXECUTE IMMEDIATE @text":            true,
		"SELECT TRUNCATE(1.5, 0), 'DROP'":    false,
		"CREATE TEMPORARY TABLE t (id int)":  false,
		"BEGIN DELETE FROM t; COMMIT; END":   false,
	} {
		db := catalog.Merge("shop", &catalog.Shard{Routines: []*catalog.Routine{
			{Name: "callee", Kind: catalog.Procedure, Body: body},
			{Name: "caller", Kind: catalog.Procedure, Body: "CALL callee()"},
		}})
		call := Uses{Routines: []Name{{"shop", "caller"}}}
		if got := new(Moves).RunsDDL(call, "shop", db); got != want || HasDDLRoutine(db) != want {
			t.Errorf("%s: got %t, want %t", body, got, want)
		}
	}
}
