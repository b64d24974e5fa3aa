package schematrack

import (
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
		db := catalog.Merge("shop", &catalog.Shard{Tables: map[string]*catalog.Table{
			"t": {Name: "t"}, "v": {Name: "v", View: &catalog.View{Definition: "select `a` from `shop`.`t`"}},
		}})
		announce := func(phase bus.Phase) {
			c.Apply(bus.SchemaChange{Database: "shop", Names: []string{"t", "parent"}, Phase: phase}, db)
		}
		want := func(wait time.Duration, fails bool, o *Observer, inTxn bool, tables ...Name) {
			t.Helper()
			start := time.Now()
			var err error
			for waited := true; waited; {
				c.Observe(o, inTxn)
				if !o.MayApply() {
					break
				}
				waited, err = o.Admit(t.Context(), Uses{Tables: tables})
			}
			if time.Since(start) != wait || errcode.Has(err, errcode.TxnRolledBack) != fails {
				t.Errorf("%v: waited %v, %v", tables, time.Since(start), err)
			}
		}
		table, view, parent := Name{"shop", "t"}, Name{"shop", "v"}, Name{"shop", "parent"}
		var old, fresh Observer
		for _, buffered := range []Name{table, parent} {
			announce(bus.Buffer)
			want(0, false, &old, true, table)
			want(0, false, &fresh, false, Name{"shop", "other"})
			want(0, false, &fresh, false, Name{"elsewhere", "t"})
			time.AfterFunc(time.Second, func() { announce(bus.Release) })
			want(time.Second, false, &fresh, false, buffered)
			want(0, false, &old, true, table) // the attempt was abandoned
		}

		announce(bus.Buffer)
		announce(bus.Swap)
		want(0, true, &old, true, table)
		want(bufferTimeout, false, &fresh, false, view) // the control node has died
		want(0, true, &old, true, view)
		want(0, false, &old, true, parent)
		want(0, false, &old, true)
		want(0, false, &fresh, true, table)
	})
}

func TestHold(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var c Cutovers
		announce := func(phase bus.Phase) {
			c.Apply(bus.SchemaChange{Database: "shop", Names: []string{"t"}, Phase: phase}, nil)
		}
		var old Observer
		want := func(wait time.Duration, fails, inTxn, writes bool) {
			t.Helper()
			var uses Uses
			uses.AddTable(Name{"shop", "t"}, writes)
			start := time.Now()
			var err error
			for waited := true; waited; {
				c.Observe(&old, inTxn)
				if !old.MayApply() {
					break
				}
				waited, err = old.Admit(t.Context(), uses)
			}
			if time.Since(start) != wait || errcode.Has(err, errcode.TxnRolledBack) != fails {
				t.Errorf("waited %v, %v", time.Since(start), err)
			}
		}
		announce(bus.Buffer)
		want(0, false, true, true)
		announce(bus.Hold)
		time.AfterFunc(time.Second, func() { announce(bus.HoldWrites) })
		want(time.Second, false, true, false) // a read waits only until the second phase
		want(0, true, true, true)
		time.AfterFunc(time.Second, func() { announce(bus.Resume) })
		want(time.Second, false, false, true)

		announce(bus.Hold)
		want(holdTimeout, false, true, true) // the gateway has died
		if n := len(c.state.Load().tables); n != 0 {
			t.Errorf("%d entries are left", n)
		}
	})
}

// A statement that began during a cutover has the old catalog, even if the cutover ends while it is
// planned.
func TestCutoverEndsDuringPlanning(t *testing.T) {
	var c Cutovers
	var o Observer
	c.Apply(bus.SchemaChange{Database: "shop", Names: []string{"t"}, Phase: bus.Buffer}, nil)
	c.Observe(&o, false)
	c.Apply(bus.SchemaChange{Database: "shop", Names: []string{"t"}, Phase: bus.Release, Succeeded: true}, nil)
	waited, err := o.Admit(t.Context(), Uses{Tables: []Name{{"shop", "t"}}})
	if !o.MayApply() || !waited || err != nil {
		t.Errorf("the statement does not start again: %v", err)
	}
}

// A blocking copy can last for hours, and must not stop the readers.
func TestBufferWrites(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var c Cutovers
		waits := func(phase bus.Phase, writes bool) bool {
			c.Apply(bus.SchemaChange{Database: "shop", Names: []string{"t"}, Phase: phase}, nil)
			var o Observer
			var uses Uses
			uses.AddTable(Name{"shop", "t"}, writes)
			c.Observe(&o, false)
			waited, _ := o.Admit(t.Context(), uses)
			return waited
		}
		if waits(bus.BufferWrites, false) || !waits(bus.BufferWrites, true) || !waits(bus.Swap, false) {
			t.Error("reads must wait only for the swap, and writes also for the copy")
		}
	})
}
