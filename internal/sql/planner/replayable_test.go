package planner_test

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// TestReplayable checks which writes that are unsafe for replay have a plan that is safe.
func TestReplayable(t *testing.T) {
	env := plan.Env{
		VSchema: ruleCluster(t), Catalog: ruleCatalog(catalogtest.MySQL), Mode: parse.Mode{Version: 90700},
	}
	for _, test := range []struct {
		database, sql string
		safe          bool
	}{
		{"shop", "update event set label = uuid() where id = 1", true},
		{"shop", "update orders set qty = 1 where customer_id = 1 and country = 4 limit 1", true},
		{"shop", "update event set label = (select max(note) from visit where customer_id = 1) where id = 1", true},
		{"shop", "delete from visit where customer_id = 1 limit 1", true},
		{"shop", "insert into event (id, label) values (1, random_bytes(1 + 1))", true},
		{"shop", "insert into visit select customer_id, uuid() from orders where customer_id = 1", true},
		{"shop", "insert into visit select customer_id, uuid() from orders", true},
		{"shop", "insert into event (id) values (1), (2) on duplicate key update label = uuid()", true},
		{"shop", "insert into event (id) select id from customer on duplicate key update label = uuid()", true},
		{"main", "delete from log where a = 1 limit 1", true},
		{"main", "insert into log (a) select a from token", true},
		{"main", "update token set a = last_locked(0)", true},
		{"main", "insert into token (id) values (last_log(0))", true},

		{"main", "update log set a = last_locked(0)", true}, // it reads only the column id
		{"main", "update log set id = last_locked(0) + 1", false},
		{"main", "update token set a = last_log(0)", false}, // in a query, it would not lock its rows
		{"main", "update token set a = write_log(1)", false},
		{"main", "delete from token where write_log(1) limit 1", false},
		{"shop", "update customer set age = order_count(id) where id = 1", false},
	} {
		src := []byte(test.sql)
		stmt, err := parse.Parse(src, env.Mode)
		if err != nil {
			t.Fatal(err)
		}
		_, slots, _ := parse.Fingerprint(src, env.Mode, nil)
		env.Database = test.database
		for _, env.Replayable = range []bool{false, true} {
			p, err := planner.Build(src, slots, stmt, env)
			if err != nil {
				t.Errorf("%s: %v", test.sql, err)
				continue
			}
			_, isTakenApart := p.Root.(*plan.Interpret) // its steps have plans of their own
			safe := p.Replay.Unsafe(false) == "" && !isTakenApart
			if safe != (env.Replayable && test.safe) {
				t.Errorf("%s, replayable %t: safe is %t\n%s", test.sql, env.Replayable, safe, p.Explain())
			}
		}
	}
}
