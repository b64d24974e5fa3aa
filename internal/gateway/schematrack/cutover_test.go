package schematrack

import (
	"errors"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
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

func TestDrain(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var c Cutovers
		announce := func(phase bus.Phase) {
			c.Apply(bus.SchemaChange{Database: "shop", Names: []string{"t"}, Phase: phase}, nil)
		}
		takes := func(what string, want time.Duration, f func()) {
			t.Helper()
			start := time.Now()
			f()
			if got := time.Since(start); got < want || got > want+drainPollInterval {
				t.Errorf("%s took %v, want %v", what, got, want)
			}
		}
		begin := func(o *Observer, database string) {
			for waitedFor := "shop"; waitedFor != ""; {
				c.BeginTxn(o, database)
				c.Observe(o, false)
				if !o.MayApply() {
					return
				}
				waitedFor, _ = o.AdmitTxn(t.Context())
			}
		}
		drain := func() { c.awaitShortTxns(t.Context(), "shop") }
		uses := Uses{Tables: []Name{{"shop", "t"}}}

		var short, long, other, single, next Observer
		begin(&long, "shop")
		takes("a drain with a long transaction", bus.ShortTxnTime, drain)
		begin(&short, "shop")
		announce(bus.Drain)
		takes("a transaction in another database", 0, func() { begin(&other, "elsewhere") })
		c.Observe(&single, false)
		if waited, _ := single.Admit(t.Context(), uses); waited {
			t.Error("a statement outside a transaction has waited")
		}
		time.AfterFunc(time.Second, short.EndTxn)
		takes("a drain with a short transaction", time.Second, drain)

		announce(bus.Swap)
		time.AfterFunc(time.Second, func() { announce(bus.Release) })
		takes("a new transaction", time.Second, func() { begin(&next, "shop") })
		c.Observe(&next, true)
		if _, err := next.Admit(t.Context(), uses); err != nil {
			t.Error(err)
		}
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

func TestTransactionAwaitsCopy(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var c Cutovers
		announce := func(phase bus.Phase) {
			c.Apply(bus.SchemaChange{Database: "shop", Names: []string{"t"}, Phase: phase}, nil)
		}
		admit := func(o *Observer, inTxn bool, table string, writes bool) error {
			uses := Uses{IsPlainWrite: writes}
			uses.AddTable(Name{"shop", table}, writes)
			c.Observe(o, inTxn)
			_, err := o.Admit(t.Context(), uses)
			return err
		}
		announce(bus.BufferWrites)
		announce(bus.HoldWrites)
		var reader, writer Observer
		if err := errors.Join(admit(&reader, false, "t", false), admit(&writer, false, "u", true)); err != nil {
			t.Fatal(err)
		}
		if err := admit(&reader, true, "t", true); !errcode.Has(err, errcode.TxnRolledBack) {
			t.Errorf("a write after a read of the table: %v", err)
		}
		if err := admit(&writer, true, "t", true); !errors.Is(err, ErrCopying) {
			t.Fatalf("a write during the copy: %v", err)
		}
		announce(bus.Swap)
		announce(bus.Release)
		if err := errors.Join(writer.AwaitCopy(t.Context()), admit(&writer, true, "t", true)); err != nil {
			t.Errorf("a write after the copy: %v", err)
		}
		if err := admit(&writer, true, "t", false); !errcode.Has(err, errcode.TxnRolledBack) {
			t.Errorf("a read with the old snapshot: %v", err)
		}
	})
}
